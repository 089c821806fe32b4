//! Tests the code examples, SQL statements and grants from the guides against a real server.
#![cfg(all(feature = "bb8", feature = "migrations"))]

mod async_setup;
mod copied;
mod jobs;
mod leader;
mod leaks;
mod local_sale;
mod migrations;
mod nonblocking;
mod proxies;
mod sections;
mod service;
mod sql_and_grants;
mod transactions;
mod web_service;
