//! Tests `NamedLockPool` against a real server. Select the server with `TEST_SERVER=mariadb` (the default),
//! `TEST_SERVER=mysql` or `DATABASE_URL`.

mod clusters;
mod events;
mod fixture;
mod group_confirmation;
mod guards;
mod hand_off;
mod interrupted;
mod nested;
#[cfg(all(feature = "bb8", feature = "deadpool"))]
mod nonblocking;
mod queueing;
mod stale;
mod timeouts;
mod ways_out;
