//! Times the contenders in alternating batches, so that a temporary slowdown of the machine affects all of them.
//!
//! The order is shuffled in each round. Otherwise, one contender could always be slowed down by its predecessor, which
//! may leave cold CPU caches or connections that the server has to clean up.

use crate::contenders::Contender;

pub const ROUNDS: usize = 301;

/// Returns one list per round. Each list holds the microseconds per section of every contender, in the order of
/// `contenders`.
pub fn interleaved(contenders: &mut [Contender]) -> Vec<Vec<f64>> {
    let mut order: Vec<usize> = (0..contenders.len()).collect();
    let round = |_| {
        fastrand::shuffle(&mut order);
        let mut micros = vec![0.0; contenders.len()];
        for &index in &order {
            let Contender { batch, sections, .. } = &mut contenders[index];
            sections(batch.div_ceil(5));
            micros[index] = sections(*batch).as_secs_f64() * 1e6 / *batch as f64;
        }
        micros
    };
    (0..ROUNDS).map(round).collect()
}

pub fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}
