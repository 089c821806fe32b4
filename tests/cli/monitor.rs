//! `jobs --success-within`, the check for monitoring systems.
