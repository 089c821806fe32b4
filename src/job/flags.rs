//! Flags that describe a run and have no column of their own in the ledger.
//!
//! The flags are stored in the column `waived_run`, as a multiple of [`UNIT`] plus the number of the run. That value is
//! always larger than `runs`, so it can't be mistaken for a waiver, which sets the column to `runs`.
//!
//! A stored run may have no flags. The column is then NULL, or holds a waiver, or still holds the flags of an earlier
//! run, whose number does not match `runs`. `make_due` removes the flags by overwriting the column.

/// The factor that separates the two parts of `waived_run`: the flags are the quotient, and the run number is the
/// remainder.
pub(super) const UNIT: u64 = 1_000_000_000_000_000;

#[derive(Debug, Clone, Copy)]
pub(super) struct RunFlags {
    pub(super) is_for_key: bool,
    pub(super) is_for_period: bool,
    /// Whether a failure of this run leaves no further attempt for the same period, key or interval.
    pub(super) is_last_if_failed: bool,
    /// Whether no further attempt is allowed for the same period, key or interval if this run is abandoned. The flags
    /// are recorded at the start of the run, because a run that is killed can't record anything later.
    pub(super) is_last_if_abandoned: bool,
}

impl RunFlags {
    /// Returns the value for `waived_run`. A leading 1 bit makes the value larger than `run` even if no flag is set.
    pub(super) fn encode(self, run: u64) -> u64 {
        let bits = [self.is_for_key, self.is_for_period, self.is_last_if_failed, self.is_last_if_abandoned];
        bits.into_iter().fold(1, |all, bit| 2 * all + u64::from(bit)) * UNIT + run % UNIT
    }

    /// Decodes a value of `waived_run`. Returns `None` if `stored` contains no flags, or the flags of another run.
    pub(super) fn decode(stored: u64, run: u64) -> Option<Self> {
        let [is_for_key, is_for_period, is_last_if_failed, is_last_if_abandoned] =
            [8, 4, 2, 1].map(|bit| (stored / UNIT) & bit != 0);
        let flags = Self { is_for_key, is_for_period, is_last_if_failed, is_last_if_abandoned };
        (stored > run && stored % UNIT == run).then_some(flags)
    }
}
