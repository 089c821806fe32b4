//! Tests sections with the pools and connections of other crates.
//!
//! Select the server with `TEST_SERVER=mariadb` (the default) or `TEST_SERVER=mysql`.

mod async_bb8_diesel;
#[path = "../../../../bounds.rs"]
mod bounds;
mod deadpool_diesel;
mod multi_connection;
mod rocket_sync_db_pools;
mod shop;
