//! The rows that this crate adds to Diesel's table of migrations, and what they mean.
//!
//! A *mark* is a row that is committed before a migration is run or reverted, and deleted after Diesel has recorded the
//! result. Its `version` column has the form `zz-unfinished-up-1799139142-20261115090000`: a prefix, the direction, the
//! Unix time at which the attempt began, and the migration's version. The prefix sorts after the versions, so Diesel's
//! own tools fail to revert a mark instead of reverting the migration below it.
//!
//! A second row may be committed with the mark. This *witness* has the prefix `zz-uncommitted-`, and the first write of
//! the migration's transaction deletes it. Whatever commits a part of the migration therefore also removes the witness.
//! If the witness outlives its session, the server has rolled the transaction back.
//!
//! Other releases of this crate read these rows, so their form is a stored format. The module `migration` writes
//! the rows, and `operator` reports them.

use std::{
    fmt,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use diesel::{
    backend::Backend,
    migration::{Migration, MigrationVersion},
};
use sha2::{Digest, Sha256};

use crate::{guide::Guide, timestamp::format_time};

pub(crate) const TABLE: &str = "__diesel_schema_migrations";
pub(crate) const REPAIR_GUIDE: Guide = Guide("migrations.md#repairing-a-failed-migration");
const MARK_PREFIX: &str = "zz-unfinished-";
const WITNESS_PREFIX: &str = "zz-uncommitted-";
/// The number of characters that the longest row leaves for the version, in Diesel's column of 50 characters.
const ROOM_FOR_VERSION: usize = 19;

/// Whether a migration was being run or reverted when it failed. It is displayed as `run` or `revert`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[cfg_attr(feature = "migrations", expect(clippy::exhaustive_enums, reason = "a migration has two directions"))]
pub enum Step {
    /// The migration was being run (its `up.sql`).
    Run,
    /// The migration was being reverted (its `down.sql`).
    Revert,
}

impl Step {
    fn direction(self) -> &'static str {
        if self == Self::Run { "up" } else { "down" }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Self::Run { "run" } else { "revert" })
    }
}

/// Identifies one attempt to run or revert a migration. Its rows contain only ASCII letters, digits and `-`, so SQL can
/// quote them without escaping.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Mark {
    pub(crate) step: Step,
    /// The Unix time in seconds, by the client's clock, because its purpose is to find the attempt in the client's
    /// log.
    began: u32,
    /// The migration's version, in the form that [`abbreviate`] returns.
    pub(crate) version: String,
}

impl Mark {
    pub(crate) fn new(step: Step, version: &MigrationVersion<'_>) -> Self {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Self { step, began: now.as_secs().try_into().unwrap_or(u32::MAX), version: abbreviate(version) }
    }

    /// Moves the mark's time forward until its row differs from those of the `others`.
    pub(crate) fn distinct_from(mut self, others: &[Self]) -> Self {
        while others.contains(&self) {
            self.began = self.began.wrapping_add(1);
        }
        self
    }

    fn parse(row: &str, prefix: &str) -> Option<Self> {
        let (direction, rest) = row.strip_prefix(prefix)?.split_once('-')?;
        let step = [Step::Run, Step::Revert].into_iter().find(|&step| step.direction() == direction)?;
        let (began, version) = rest.split_once('-')?;
        let is_plain = version.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
        is_plain.then_some(Self { step, began: began.parse().ok()?, version: version.into() })
    }

    pub(crate) fn row(&self) -> String {
        self.row_with(MARK_PREFIX)
    }

    pub(crate) fn witness_row(&self) -> String {
        self.row_with(WITNESS_PREFIX)
    }

    pub(crate) fn rows(&self) -> [String; 2] {
        [self.row(), self.witness_row()]
    }

    fn row_with(&self, prefix: &str) -> String {
        format!("{prefix}{}-{}-{}", self.step.direction(), self.began, self.version)
    }

    pub(crate) fn began(&self) -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(self.began.into())
    }

    pub(crate) fn is_for(&self, version: &MigrationVersion<'_>) -> bool {
        self.version == abbreviate(version)
    }

    /// Returns the statement with which a user clears the mark.
    pub(crate) fn clearing_statement(&self) -> String {
        format!("DELETE FROM {TABLE} WHERE version = '{}'", self.row())
    }
}

/// Returns the two halves of the message about an unfinished attempt: what has happened, and what to do.
pub(crate) fn describe(step: Step, migration: &str, began: SystemTime, clear: &str) -> [String; 2] {
    let began = format_time(began);
    [
        format!(
            "the attempt to {step} {migration} that began at {began} did not finish, and may have partly taken effect"
        ),
        format!("look for its error in the logs from that time, and follow {REPAIR_GUIDE}, which ends with: {clear}"),
    ]
}

/// Returns the version itself if it is short and alphanumeric, as those of Diesel's CLI are, and otherwise a hash.
fn abbreviate(version: &MigrationVersion<'_>) -> String {
    let version = version.to_string();
    if version.len() <= ROOM_FOR_VERSION && version.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
        return version;
    }
    let hash: String = Sha256::digest(&version)[..7].iter().map(|byte| format!("{byte:02x}")).collect();
    format!("hash-{hash}")
}

/// The rows of Diesel's table, sorted by their meaning.
#[derive(Default)]
pub(crate) struct History {
    /// The recorded versions, in the order of the rows.
    pub(crate) applied: Vec<MigrationVersion<'static>>,
    /// The marks of the attempts whose result is not recorded.
    pub(crate) unfinished: Vec<Mark>,
    /// Those of the `unfinished` marks whose witness still exists.
    pub(crate) uncommitted: Vec<Mark>,
    /// The rows that have become obsolete: marks whose result is recorded, and witnesses without a mark.
    pub(crate) leftovers: Vec<String>,
}

impl History {
    pub(crate) fn new(rows: Vec<MigrationVersion<'static>>) -> Self {
        let (mut history, mut marks, mut witnesses) = (Self::default(), Vec::new(), Vec::new());
        for row in rows {
            let text = row.to_string();
            match (Mark::parse(&text, MARK_PREFIX), Mark::parse(&text, WITNESS_PREFIX)) {
                (Some(mark), _) => marks.push(mark),
                (_, Some(mark)) => witnesses.push(mark),
                _ => history.applied.push(row),
            }
        }
        for mark in marks {
            let is_applied = history.applied.iter().any(|version| mark.is_for(version));
            if is_applied == (mark.step == Step::Run) {
                history.leftovers.push(mark.row());
            } else {
                history.unfinished.push(mark);
            }
        }
        for mark in witnesses {
            if history.unfinished.contains(&mark) {
                history.uncommitted.push(mark);
            } else {
                history.leftovers.push(mark.witness_row());
            }
        }
        history
    }

    /// Returns the marks of the unfinished attempts to take `step` with the migration `version`.
    pub(crate) fn attempts(&self, step: Step, version: &MigrationVersion<'_>) -> Vec<Mark> {
        self.unfinished.iter().filter(|mark| mark.step == step && mark.is_for(version)).cloned().collect()
    }

    pub(crate) fn is_unfinished_in<DB: Backend>(&self, migrations: &[Box<dyn Migration<DB>>]) -> bool {
        self.unfinished.iter().any(|mark| migrations.iter().any(|migration| mark.is_for(&migration.name().version())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_row_fits_diesels_column_and_is_read_back() {
        for version in ["", "1", "202611150900000000", &"9".repeat(19), &"9".repeat(20), &"9".repeat(50), "1.0'é"] {
            let mark = Mark { began: u32::MAX, ..Mark::new(Step::Revert, &version.into()) };
            assert!(mark.row().len() <= 50 && mark.witness_row().len() <= 50, "{mark:?}");
            assert!(mark.is_for(&version.into()) && !mark.is_for(&format!("{version}0").into()), "{mark:?}");
            assert_eq!(Mark::parse(&mark.row(), MARK_PREFIX), Some(mark));
        }
    }

    #[test]
    fn the_stored_form_does_not_change() {
        let mark = |step, version: &str| Mark { began: 1799139142, ..Mark::new(step, &version.into()) };
        assert_eq!(mark(Step::Run, "20261115090000").row(), "zz-unfinished-up-1799139142-20261115090000");
        assert_eq!(mark(Step::Revert, "1.0").witness_row(), "zz-uncommitted-down-1799139142-hash-d0ff5974b6aa52");
    }
}
