//! Tests locked migrations on a real server. Choose the server with `TEST_SERVER=mariadb` (the default) or
//! `TEST_SERVER=mysql`.

mod corrected;
mod each_statement;
mod failures;
mod fixture;
mod galera;
mod harmless;
mod idle_limit;
mod kills;
mod locks;
mod marks;
mod no_repair;
#[cfg(feature = "async")]
mod nonblocking;
mod own_tables;
mod prices;
mod process;
mod proxysql;
mod race;
mod repair;
mod restored;
mod revert;
mod sessions;
mod sets;
mod stalls;
mod startup;
mod tenants;
mod upgrade;
mod versions;
