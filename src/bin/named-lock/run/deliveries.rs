//! Decides whether to forward a signal, so that the command receives each signal once.
//!
//! One signal can reach the supervisor on two routes: through the launcher, and directly, as with `pkill -f`. It may
//! also have reached the command already, which the module `witness` reports. So we count a signal's arrivals on each
//! route, and forward it only if one of those counts exceeds the number of times that the command has received it.

use std::{collections::HashMap, time::Duration};

use rustix::process::Signal;
use tokio::time::Instant;

use super::signals::Route;

/// A signal's counts are reset after this time without a change. Most signals take only one route, so without a reset,
/// a later signal on the other route would be mistaken for a duplicate.
const MEMORY: Duration = Duration::from_secs(5);

#[derive(Default)]
pub struct Deliveries(HashMap<i32, (Instant, Counts)>);

#[derive(Default)]
struct Counts {
    delivered: u64,
    through_launcher: u64,
    direct: u64,
}

impl Deliveries {
    /// Records that the command has received `signal` from someone else.
    pub fn record(&mut self, signal: Signal) {
        self.counts(signal).delivered += 1;
    }

    /// Records that the supervisor has received `signal`, and returns whether the caller must forward it.
    pub fn must_forward(&mut self, signal: Signal, route: Route) -> bool {
        let Counts { delivered, through_launcher, direct } = self.counts(signal);
        let arrivals = if route == Route::Launcher { through_launcher } else { direct };
        *arrivals += 1;
        let is_new = arrivals > delivered;
        *delivered += u64::from(is_new);
        is_new
    }

    /// Resets the counts of `signal`, because no duplicate of it will arrive.
    pub fn forget(&mut self, signal: Signal) {
        self.0.remove(&signal.as_raw());
    }

    fn counts(&mut self, signal: Signal) -> &mut Counts {
        let now = Instant::now();
        self.0.retain(|_, (changed, _)| now - *changed < MEMORY);
        let (changed, counts) = self.0.entry(signal.as_raw()).or_insert((now, Counts::default()));
        *changed = now;
        counts
    }
}
