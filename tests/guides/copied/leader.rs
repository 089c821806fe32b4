pub fn schedule(url: String) -> Result<(), Box<dyn std::error::Error>> {
    let connect = move || MysqlConnection::establish(&url);
    let election = LeaderElection::new("shop:scheduler", connect.clone())?;
    let writes = NamedLock::new("shop:scheduler:writes")?.idle_limit(MINUTE).timeout(2 * MINUTE);
    loop {
        let led = election.lead(Duration::MAX, |leadership| {
            let term = leadership.term().ok_or("no table or grant for terms")?;
            let mut conn = connect()?;
            while !leadership.stepped_down(Duration::from_secs(1)) {
                writes.run_transaction(&mut conn, |conn| {
                    fence::check(conn, leadership.name(), term)?;
                    start_due_jobs(conn)?;
                    Ok::<_, FenceError>(())
                })?;
            }
            Ok::<_, Box<dyn std::error::Error>>(())
        })?;
        // The leadership has ended, or the work has failed. Become a candidate again.
        if let Err(error) = led.value {
            println!("no longer the leader: {error}");
            std::thread::sleep(Duration::from_secs(1));
        }
    }
}
