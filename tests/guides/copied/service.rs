pub fn tick(
    pool: &Pool<ConnectionManager<MysqlConnection>>,
    work: impl FnOnce(&mut MysqlConnection) -> QueryResult<usize>,
) -> Result<JobOutcome<usize>, Error> {
    let nightly = SingletonJob::new("shop:clean-up")?.per_database().once_per(24 * HOUR).idle_limit(HOUR);
    nightly.run(&mut pool.get()?, |conn| Ok(work(conn)?))
}
