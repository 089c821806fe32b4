//! Recognises the versions of this crate's own migrations, and checks those of the application.

use std::collections::{HashMap, HashSet};

use diesel::{
    backend::Backend,
    migration::{Migration, MigrationVersion},
};

use super::error::MigrationError;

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

/// Checks that Diesel's table can record each migration, and can tell it from the others and from the `applied`
/// versions. Otherwise a migration would be skipped, or would run and then fail to be recorded.
pub(super) fn check<DB: Backend>(
    migrations: &[Box<dyn Migration<DB>>],
    applied: &[MigrationVersion<'_>],
) -> Result<(), MigrationError> {
    const COLUMN_WIDTH: usize = 50;
    // The default collations ignore letter case, and most ignore trailing blanks.
    let fold = |version: &str| version.trim_end_matches(' ').to_lowercase();
    let applied: HashSet<String> = applied.iter().map(ToString::to_string).collect();
    let recorded: HashMap<String, &String> = applied.iter().map(|version| (fold(version), version)).collect();
    let mut seen = HashMap::new();
    // This crate's migrations appear twice if a source combines them with an application's copies. That is harmless.
    for name in migrations.iter().map(|migration| migration.name()).filter(|name| !is_own(&name.version())) {
        let version = name.version().to_string();
        let reason = if version.chars().count() > COLUMN_WIDTH {
            format!(
                "its version is longer than the {COLUMN_WIDTH} characters that Diesel can record; Diesel's own tools \
                 may have run it without a record, so check the data before you shorten the version"
            )
        } else if let Some(other) = seen.insert(fold(&version), name) {
            format!(
                "Diesel's table can't tell its version from that of {other}; find out from the schema and the data \
                 which of them has run, and give the other one a new version"
            )
        } else if let Some(other) = recorded.get(&fold(&version)).filter(|_| !applied.contains(&version)) {
            format!(
                "Diesel's table can't tell its version from the recorded version {other}; use that spelling if this \
                 migration has run, and a new version otherwise"
            )
        } else {
            continue;
        };
        return Err(MigrationError::InvalidVersion { name: name.to_string(), reason });
    }
    Ok(())
}
