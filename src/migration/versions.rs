//! The versions of this crate's own migrations.

use diesel::migration::MigrationVersion;

/// The versions under which the first release recorded its migrations, each with today's version of the same migration.
///
/// An upgrade keeps the old records, because a process of that release needs them to restart.
const RENAMED: [(&str, &str); 2] =
    [("20261123120000namedlock", "00000000000001namedlock"), ("20261123143157namedlock", "00000000000002namedlock")];

pub(super) fn is_own(version: &MigrationVersion<'_>) -> bool {
    version.to_string().ends_with("namedlock")
}

/// Returns today's version of a migration that the first release recorded as `version`, or `None` for any other
/// version.
pub(super) fn renamed(version: &MigrationVersion<'_>) -> Option<MigrationVersion<'static>> {
    RENAMED.into_iter().find(|(old, _)| *version == (*old).into()).map(|(_, new)| new.into())
}
