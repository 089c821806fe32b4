//! What a run records about itself beyond the columns of the table.
//!
//! The marks are stored in `waived_run`, as a multiple of [`UNIT`] plus the number of the run. Older releases only test
//! whether that column equals `runs`, so they need no other table. The next run of any release outdates the marks, and
//! `make_due` removes them.

pub(super) const UNIT: u64 = 1_000_000_000_000_000;

#[derive(Debug, Clone, Copy)]
pub(super) struct RunFlags {
    pub(super) is_for_key: bool,
    pub(super) is_for_period: bool,
    /// Both are recorded at the start, because a killed run records nothing more.
    pub(super) is_last_if_failed: bool,
    pub(super) is_last_if_abandoned: bool,
}

impl RunFlags {
    pub(super) fn encode(self, run: u64) -> u64 {
        let bits = [self.is_for_key, self.is_for_period, self.is_last_if_failed, self.is_last_if_abandoned];
        bits.into_iter().fold(1, |all, bit| 2 * all + u64::from(bit)) * UNIT + run % UNIT
    }

    /// Returns `None` unless `stored` has the marks of this run.
    pub(super) fn decode(stored: u64, run: u64) -> Option<Self> {
        let [is_for_key, is_for_period, is_last_if_failed, is_last_if_abandoned] =
            [8, 4, 2, 1].map(|bit| (stored / UNIT) & bit != 0);
        let flags = Self { is_for_key, is_for_period, is_last_if_failed, is_last_if_abandoned };
        (stored > run && stored % UNIT == run).then_some(flags)
    }
}
