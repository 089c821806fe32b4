//! Flags that describe a run and have no column of their own in the ledger.
//!
//! The flags are stored in the column `waived_run`, as a multiple of [`UNIT`] plus the number of the run. That value is
//! always larger than `runs`, so it can't be mistaken for a waiver, which sets the column to `runs`.
//!
//! A stored run may have no flags. The column is then NULL, or holds a waiver, or still holds the flags of an earlier
//! run, whose number does not match `runs`. A waiver removes the flags by overwriting the column.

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
    /// Whether the transaction of `run_transaction` writes this row, so that nobody else may change it during the run.
    pub(super) is_in_transaction: bool,
    /// Whether a part of the run's work is committed, so that the run must not be retried. The transaction of
    /// `run_transaction` sets this flag with its first write. Any commit therefore stores the flag together with the
    /// work, even if the process is killed right afterwards, and a rollback removes it.
    pub(super) has_committed: bool,
}

impl RunFlags {
    /// Returns these flags for a run that has committed. The run is also flagged as the last attempt, which is how
    /// every reader of the ledger recognises a run that is given up.
    pub(super) fn committed(self) -> Self {
        Self { has_committed: true, is_last_if_failed: true, is_last_if_abandoned: true, ..self }
    }

    /// Returns the value for `waived_run`. The bit 16 is always set, so that the value is larger than `run`.
    pub(super) fn encode(self, run: u64) -> u64 {
        let Self { is_for_key, is_for_period, is_last_if_failed, is_last_if_abandoned, .. } = self;
        let bits = [
            self.has_committed,
            self.is_in_transaction,
            true,
            is_for_key,
            is_for_period,
            is_last_if_failed,
            is_last_if_abandoned,
        ];
        bits.into_iter().fold(0, |all, bit| 2 * all + u64::from(bit)) * UNIT + run % UNIT
    }

    /// Decodes a value of `waived_run`. Returns `None` if `stored` contains no flags, or the flags of another run.
    pub(super) fn decode(stored: u64, run: u64) -> Option<Self> {
        let has = |bit: u64| (stored / UNIT) & bit != 0;
        (stored > run && stored % UNIT == run).then(|| Self {
            has_committed: has(64),
            is_in_transaction: has(32),
            is_for_key: has(8),
            is_for_period: has(4),
            is_last_if_failed: has(2),
            is_last_if_abandoned: has(1),
        })
    }
}
