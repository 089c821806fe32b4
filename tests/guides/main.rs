//! The recipes, the SQL and the grants that the guides show, on a real server.
#![cfg(feature = "async")]

mod name_from_read;
mod recipes;
mod retry;
mod sql_and_grants;
