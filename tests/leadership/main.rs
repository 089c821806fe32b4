//! Tests leader election on a real server. Choose the server with `TEST_SERVER=mariadb` (the default) or
//! `TEST_SERVER=mysql`.

mod campaigns;
mod fixture;
mod losses;
#[cfg(feature = "async")]
mod nonblocking;
mod processes;
mod terms;
