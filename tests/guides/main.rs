//! The recipes, the SQL and the grants that the guides show, on a real server.
#![cfg(all(feature = "bb8", feature = "migrations"))]

mod copied;
mod jobs;
mod migrations;
mod nonblocking;
mod sections;
mod sql_and_grants;
