//! Tests of `Quorum`, which holds each lock on a majority of three servers. `TEST_SERVER` selects the server product.
//! The terms (node, member, home, worker, probe) are defined in `src/quorum/mod.rs`.

mod checkouts;
#[cfg(all(feature = "bb8", feature = "job"))]
mod closures;
mod clusters;
mod costs;
mod fixture;
mod home;
mod members;
mod nodes;
mod overlaps;
mod refused;
mod rivals;
mod sections;
mod standbys;
mod storm;
mod untested_checkouts;
