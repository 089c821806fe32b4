//! Tests the `operator` module, which lists locks, breaks them and reports on a server. The tests use real servers,
//! clusters and proxies.
//!
//! Select the server with `TEST_SERVER=mariadb` (the default) or `TEST_SERVER=mysql`.

mod breaking;
mod clusters;
mod families;
mod fixture;
mod galera;
mod group;
mod haproxy;
mod killed;
mod listing;
#[cfg(feature = "async")]
mod nonblocking;
mod privileges;
mod proxy;
mod report;
mod router;
mod special_servers;
mod switched_off;
