//! Tests fencing tokens on a real server. Choose the server with `TEST_SERVER=mariadb` (the default) or
//! `TEST_SERVER=mysql`.

mod checks;
mod crash;
mod each_statement;
mod errors;
mod fixture;
mod interrupted;
#[cfg(feature = "async")]
mod nonblocking;
mod processes;
mod repair;
mod tokens;
mod uncommitted;
