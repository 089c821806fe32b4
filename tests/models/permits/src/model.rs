//! Model-checks the protocol that builds permits and shared locks from named locks. `src/permits/mod.rs` defines the
//! terms *slot* and *turnstile*. `Enter` is the first statement of a client that wants permits. That statement tries
//! the turnstile and then the slots, without waiting.
//!
//! The checker explores every interleaving of the clients' steps. At any moment, a deadline may pass, or a session or
//! statement may be killed. Only a few kills happen in one run. The checker verifies the protocol, but neither the
//! crate's code nor a real server.
//!
//! `cargo test --package permit-model -- --nocapture` prints the number of states, and a counterexample for each flaw.

mod events;
mod flaws;
mod proofs;
mod properties;
mod protocol;
mod scenario;
mod server;
mod state;
