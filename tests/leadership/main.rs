//! Leader election, with several real processes: `TEST_SERVER=mariadb` (the default) or `TEST_SERVER=mysql`.

mod campaigns;
mod fixture;
mod losses;
#[cfg(feature = "async")]
mod nonblocking;
mod processes;
mod terms;
