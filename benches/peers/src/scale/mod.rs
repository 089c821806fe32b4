//! Measures how the cost of a call changes with many threads, sessions or held locks. The cost is the CPU time of the
//! client and the server, which hardly depends on other load on the machine.

mod held;
mod queued_threads;
mod sessions;

use crate::figure::Figure;

const TABLE: &str = "CPU time per call at scale";
const ROUNDS: usize = 3;

pub fn measure() -> Vec<Figure> {
    [queued_threads::measure(), sessions::measure(), held::measure()].into_iter().flatten().collect()
}
