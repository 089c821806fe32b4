//! After a fault, a service works again by itself, within the times that `docs/guarantees.md` states.

mod cancellation;
mod demotion;
mod failover;
mod fixture;
mod managers;
mod namespaces;
mod overload;
#[cfg(feature = "quorum")]
mod quorum;
mod stalls;
