//! Includes the files of the crate that this model checks.

// The included files have items that only the rest of the crate uses.
#![allow(dead_code)]

#[path = "../../../../src/quorum/membership.rs"]
pub mod membership;
#[path = "../../../../src/quorum/node_set.rs"]
pub mod node_set;
#[path = "../../../../src/quorum/protocol.rs"]
pub mod protocol;
