//! Leader election, with several real processes: `TEST_SERVER=mariadb` (the default) or `TEST_SERVER=mysql`.

mod campaigns;
mod losses;
#[cfg(feature = "async")]
mod nonblocking;
mod processes;
mod stage;
mod terms;
