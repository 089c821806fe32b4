//! Model-checks the quorum's real `protocol.rs` and `membership.rs`. In the model, servers crash and lose their locks,
//! sessions are killed, responses never arrive, and clients die. The overview in `src/quorum/mod.rs` defines the terms.
//! A *detached* session is one that its client has stopped using, but that may live on at the server.
//!
//! The checker explores every interleaving of each scenario's steps, with a few faults at any moment. It verifies the
//! protocol, but neither the code that carries out the protocol's commands nor a real server.
//!
//! `cargo test --release --package quorum-model -- --nocapture` prints the number of states, and a counterexample for
//! each flaw.

mod client;
mod events;
mod faults;
mod flaws;
mod nodes;
mod proofs;
mod properties;
mod quorum;
mod rounds;
mod scenario;
mod section;
mod server;
mod state;
mod steps;
