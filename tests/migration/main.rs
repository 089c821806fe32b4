//! Migrations under the lock, with several real processes: `TEST_SERVER=mariadb` (the default) or `TEST_SERVER=mysql`.

mod failures;
mod locks;
#[cfg(feature = "async")]
mod nonblocking;
mod own_tables;
mod process;
mod race;
mod restored;
mod revert;
mod sessions;
mod sets;
mod stage;
mod startup;
mod tenants;
mod upgrade;
