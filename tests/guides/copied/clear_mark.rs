pub fn migrate(conn: &mut impl MigrationExt) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    loop {
        match conn.run_pending_migrations_locked(MIGRATIONS, Duration::from_mins(10)) {
            Err(Unfinished { step: Step::Run, name: None, version, clear, .. }) if version == "20261115090000".into() => {
                conn.transaction(|conn| conn.batch_execute(&clear))?;
            }
            result => return Ok(result.map(drop)?),
        }
    }
}
