//! This library is empty. The package exists only for the tests in `tests/`.
