pub fn tick(
    pool: &Pool<ConnectionManager<MysqlConnection>>,
    url: &str,
    work: impl FnOnce(&mut MysqlConnection) -> QueryResult<usize>,
) -> Result<JobOutcome<usize>, Error> {
    let nightly = SingletonJob::new("shop:clean-up")?.per_database().once_per(24 * 60 * MINUTE).idle_limit(MINUTE);
    // The pooled connection holds the lock and is pinged, so the work may take longer than the idle limit.
    nightly.run_kept_alive(&mut pool.get()?, |_watch, _run| Ok(MysqlConnection::establish(url)?.transaction(work)?))
}
