//! Tests sections on `diesel-async` connections against a real server. Select the server with `TEST_SERVER=mariadb`
//! (the default) or `TEST_SERVER=mysql`.

mod aborted_transactions;
#[cfg(all(feature = "bb8", feature = "job"))]
mod autocommit;
mod cancelled_calls;
#[cfg(feature = "migrations")]
mod character_sets;
mod checkouts;
#[cfg(feature = "bb8")]
mod composition;
// Only the feature `cli` makes mysql_async a direct dependency.
#[cfg(feature = "cli")]
mod driver_cache;
mod dropped;
mod dropped_in_turn;
mod dropped_waits;
mod each_statement;
#[cfg(feature = "bb8")]
mod first_poll;
mod guards;
mod ignored_deadlocks;
mod interrupted;
mod local;
mod logging;
mod mobc;
mod nested_errors;
mod out_of_sync;
#[cfg(feature = "bb8")]
mod raw_transactions;
mod reentrant_in_transaction;
mod round_trips;
mod sections;
mod socket_switch;
#[cfg(all(feature = "bb8", feature = "migrations"))]
mod spawned;
mod statements;
mod storm;
mod unfinished_transactions;
mod untrusted_errors;
mod watched;
mod within;
mod wrapper;
