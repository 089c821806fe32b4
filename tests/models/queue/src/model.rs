//! Model-checks the in-process queue with loom. The overview in `src/queue/mod.rs` defines the terms.
//!
//! Each test runs once for every order in which its threads can lock the queue's mutex, time out and be woken. Loom
//! panics if all threads are blocked, which reveals a lost wake-up.
//!
//! Loom explores only runs with at most three preemptions. With a lower limit, some outcomes are never reached. Set
//! `LOOM_MAX_PREEMPTIONS` to change the limit.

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
