//! The version strings that identify this crate's own migrations.

use diesel::migration::MigrationVersion;

/// The old and the current version string of each renamed migration. A database that was created in the format 491ff8d
/// has records under the old strings, and keeps them when it is upgraded.
const RENAMED: [(&str, &str); 2] =
    [("20261123120000namedlock", "00000000000001namedlock"), ("20261123143157namedlock", "00000000000002namedlock")];

pub(super) fn is_own(version: &MigrationVersion<'_>) -> bool {
    version.to_string().ends_with("namedlock")
}

/// Returns the migration's current version string if `version` is one of the old strings in [`RENAMED`], and `None`
/// otherwise.
pub(super) fn renamed(version: &MigrationVersion<'_>) -> Option<MigrationVersion<'static>> {
    RENAMED.into_iter().find(|(old, _)| *version == (*old).into()).map(|(_, new)| new.into())
}
