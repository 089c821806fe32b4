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

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::{Route::*, *};

    /// Returns whether each of the arrivals of SIGTERM on `routes` is forwarded.
    fn forwarded<const N: usize>(deliveries: &mut Deliveries, routes: [Route; N]) -> [bool; N] {
        routes.map(|route| deliveries.must_forward(Signal::TERM, route))
    }

    #[tokio::test(start_paused = true)]
    async fn each_signal_is_forwarded_once_even_if_it_takes_both_routes() {
        let routes = [Launcher, Direct, Direct, Launcher, Launcher, Launcher];
        assert_eq!(forwarded(&mut Deliveries::default(), routes), [true, false, true, false, true, true]);
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_signal_that_the_command_has_received_is_withheld() {
        let mut deliveries = Deliveries::default();
        deliveries.record(Signal::TERM);
        assert!(deliveries.must_forward(Signal::HUP, Launcher));
        assert_eq!(forwarded(&mut deliveries, [Launcher, Direct, Launcher]), [false, false, true]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_much_later_signal_on_the_other_route_is_not_a_duplicate() {
        let mut deliveries = Deliveries::default();
        assert_eq!(forwarded(&mut deliveries, [Launcher]), [true]);
        advance(MEMORY).await;
        assert_eq!(forwarded(&mut deliveries, [Direct]), [true]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_delivery_that_was_forgotten_withholds_no_signal() {
        let mut deliveries = Deliveries::default();
        deliveries.record(Signal::TERM);
        deliveries.forget(Signal::TERM);
        assert_eq!(forwarded(&mut deliveries, [Launcher]), [true]);
    }
}
