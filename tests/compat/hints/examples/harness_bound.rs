//! you need to restrict type parameter

use diesel_migrations::MigrationHarness;
use diesel_named_lock::migration::{MIGRATIONS, MigrationExt};

fn migrate(conn: &mut impl MigrationHarness<diesel::mysql::Mysql>) {
    conn.run_pending_migrations_locked(MIGRATIONS, std::time::Duration::MAX);
}

fn main() {}
