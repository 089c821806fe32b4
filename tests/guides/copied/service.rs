fn main() -> Result<(), Error> {
    let url = std::env::var("DATABASE_URL")?;
    // Open the pool first, because `Pool::new` keeps trying for 30 seconds if the server is still starting.
    let pool = Pool::new(ConnectionManager::<MysqlConnection>::new(&url))?;
    for migrations in [migration::MIGRATIONS, MIGRATIONS] {
        let ran = MysqlConnection::establish(&url)?.run_pending_migrations_locked(migrations, 10 * MINUTE);
        ran.map_err(|error| error.to_string())?; // Makes `main` print the message, which says what to do.
    }
    // Give clones of this to your request handlers.
    let locks = NamedLockPool::new(pool);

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
    nightly.run(&mut pool.get()?, |conn| Ok(work(conn)?))
}
