//! `AsyncConnectionWrapper`

use diesel_async::{AsyncMigrationHarness, AsyncMysqlConnection};
use diesel_named_lock::migration::{MIGRATIONS, MigrationExt};

fn migrate(conn: AsyncMysqlConnection) {
    AsyncMigrationHarness::new(conn).run_pending_migrations_locked(MIGRATIONS, std::time::Duration::MAX);
}

fn main() {}
