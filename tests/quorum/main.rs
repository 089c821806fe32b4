//! Locks over a majority of three servers, of the product of `TEST_SERVER`.

mod checkouts;
mod clusters;
mod costs;
mod fixture;
mod home;
mod members;
mod nodes;
mod refused;
mod sections;
mod storm;
mod untested_checkouts;
