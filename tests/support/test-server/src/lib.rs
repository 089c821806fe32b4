//! A real MariaDB or MySQL server for tests, examples and benchmarks.
//!
//! ```no_run
//! use diesel::prelude::*;
//! use test_server::Server;
//!
//! let mut conn = MysqlConnection::establish(Server::shared().url())?;
//! # Ok::<_, ConnectionError>(())
//! ```
//!
//! [`Server::shared`] returns the server that all tests of a process share. That is the server at `DATABASE_URL` if the
//! variable is set. Otherwise it is a private server of the product that `TEST_SERVER` names: `mariadb` (the default),
//! `mysql`, or a release such as `mysql-8.4`. A test that kills or reconfigures its server starts a separate one with
//! [`Server::start`].
//!
//! A *private* server is one that this process has started. It has its own data folder, Unix socket and loopback port,
//! the user `root` without a password, and an empty database `test`. It is configured for speed, so it may lose data in
//! a crash. The server is killed and its folder is removed when this process ends, even after `kill -9`.

#![forbid(unsafe_code)]
#![warn(missing_docs)]

mod commands;
mod data_cache;
mod folder;
mod mariadb;
mod mysql;
mod port;
mod product;
mod programs;
mod server;
mod shared;
mod supervisor;
mod unpacked;

pub use mariadb::galera_library;
pub use port::free_port;
pub use product::Product;
pub use server::{Server, with_scheme};
