//! Tests the locks that allow several holders at once: permits, and locks that are shared or exclusive.

mod cost;
mod fixture;
mod holders;
mod in_a_pool;
mod interrupted;
mod invalid;
mod many;
#[cfg(feature = "bb8")]
mod nonblocking;
mod refused;
mod shared;
mod waiting;
