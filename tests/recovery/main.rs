//! Tests that a service recovers from a fault on its own, within the times that `docs/guarantees.md` states.

mod cancellation;
mod demotion;
mod failover;
mod fixture;
mod handshakes;
mod managers;
mod namespaces;
mod overload;
#[cfg(feature = "quorum")]
mod quorum;
mod stalled_statements;
mod stalls;
