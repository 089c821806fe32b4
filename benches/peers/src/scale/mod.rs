//! What a section costs when there is much of something: processor time of client and server, which hardly depends on
//! what else the machine does.

mod held;
mod queued_threads;
mod sessions;

use crate::figure::Figure;

const TABLE: &str = "CPU time per call at scale";
const ROUNDS: usize = 3;

pub fn measure() -> Vec<Figure> {
    [queued_threads::measure(), sessions::measure(), held::measure()].into_iter().flatten().collect()
}
