fn main() -> Result<(), Error> {
    let url = std::env::var("DATABASE_URL")?;
    let manager = || ConnectionManager::<MysqlConnection>::new(&url);
    for migrations in [MIGRATIONS, migration::MIGRATIONS] {
        // Unlike `establish`, a pool keeps trying for 30 seconds if the server is still starting.
        let pool_of_one = Pool::builder().max_size(1).build(manager())?;
        pool_of_one.get()?.run_pending_migrations_locked(migrations, 10 * MINUTE)?;
    }
    // Give clones of this to your request handlers.
    let locks = NamedLockPool::new(Pool::new(manager())?);

    loop {
        match tick(locks.pool(), clean_up) {
            Ok(outcome) => println!("{outcome}"),
            Err(error) => eprintln!("{error}"),
        }
        thread::sleep(5 * MINUTE);
    }
}

pub fn tick(
    pool: &Pool<ConnectionManager<MysqlConnection>>,
    work: impl FnOnce(&mut MysqlConnection) -> QueryResult<usize>,
) -> Result<JobOutcome<usize>, Error> {
    let nightly = SingletonJob::new("shop:clean-up")?.per_database().once_per(24 * HOUR).idle_limit(HOUR);
    nightly.run_transaction(&mut pool.get()?, |conn| Ok(work(conn)?))
}
