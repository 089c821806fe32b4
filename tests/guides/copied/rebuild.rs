pub fn rebuild(conn: &mut MysqlConnection) -> Result<(), Box<dyn std::error::Error>> {
    NamedLock::new("shop:site")?.idle_limit(LIMIT).run(conn, |conn| {
        let pages: Vec<String> = conn.keep_alive_while(LIMIT / 3, |watch| {
            (0..100_000).take_while(|_| !watch.is_lost()).map(render).collect()
        });
        if conn.still_holds("shop:site")? {
            conn.keep_alive_while(LIMIT / 3, |_| publish(&pages));
        }
        Ok(())
    })
}
