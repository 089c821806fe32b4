//! The subcommand `make-due`.
