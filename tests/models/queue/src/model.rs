//! Model-checks the in-process queue with loom. The overview in `src/queue/mod.rs` defines the terms.
//!
//! Each test runs once for every order in which its threads can lock the queue's mutex, time out and be woken. Loom
//! panics if all threads are blocked, which reveals a lost wake-up.
//!
//! Runs are limited to three preemptions, because fewer would not reach all outcomes. Set `LOOM_MAX_PREEMPTIONS` to
//! change the limit.

#[path = "../../../../src/queue/group.rs"]
mod group;
mod harness;
#[path = "../../../../src/queue/line.rs"]
mod queue;
mod sync;

mod deadlocks;
mod hand_offs;
mod proofs;
mod turns;
