//! Checks that a session holds exactly the expected locks when a section starts.

use diesel::{
    MysqlConnection,
    prelude::*,
    result::QueryResult,
    sql_query,
    sql_types::{BigInt, Text, Unsigned},
};

use crate::{
    locking::Conn,
    manager::retry_on_error,
    message::Message,
    runner::SectionRunner,
    subject::{all_locks, kind},
    violation::{Kind, Violation},
};

#[derive(QueryableByName)]
pub struct HeldLocks {
    #[diesel(sql_type = Unsigned<BigInt>)]
    pub id: u64,
    /// The names of the locks that the session holds, each followed by a comma.
    #[diesel(sql_type = Text)]
    pub held: String,
}

/// Reports a leak unless the session holds exactly the locks of these [kinds](crate::subject::Subject::kinds). Returns
/// the session's id, or `None` if the query fails. A failed query is not reported, because the section will notice a
/// broken connection.
pub fn check_held_locks(conn: &mut Conn, kinds: &[&str], runner: SectionRunner<'_>) -> Option<u64> {
    report_leak(retry_on_error(|| sql_query(query()).get_result(conn)), kinds, runner)
}

pub fn query() -> String {
    let held = all_locks().map(|name| format!("IF(IS_USED_LOCK('{name}') = CONNECTION_ID(), '{name},', '')"));
    format!("SELECT CONNECTION_ID() AS id, CONCAT({}) AS held", held.collect::<Vec<_>>().join(", "))
}

pub fn report_leak(locks: QueryResult<HeldLocks>, kinds: &[&str], runner: SectionRunner<'_>) -> Option<u64> {
    let locks = locks.ok()?;
    if let Some(leak) = leak(&locks, kinds) {
        let SectionRunner { process, life, .. } = runner;
        Message::Violation(Violation { what: format!("process {process} (life {life}): {}", leak.what), ..leak })
            .send();
    }
    Some(locks.id)
}

/// Returns a violation if the locks that the session holds differ from `kinds`.
pub fn leak(HeldLocks { id, held }: &HeldLocks, kinds: &[&str]) -> Option<Violation> {
    let mut found: Vec<_> = held.split_terminator(',').map(kind).collect();
    found.sort_unstable();
    let what = format!("connection {id} came to a section with `{held}` instead of `{}`", kinds.join(","));
    (found != kinds).then(|| Violation::new(Kind::Leak, what))
}

/// Returns whether the session with the id `connection` holds any of `locks`.
pub fn holds_any<'l>(
    conn: &mut MysqlConnection,
    connection: u64,
    locks: impl Iterator<Item = &'l str>,
) -> QueryResult<bool> {
    #[derive(QueryableByName)]
    struct Held {
        #[diesel(sql_type = BigInt)]
        held: i64,
    }

    let held = locks.map(|name| format!(" + COALESCE(IS_USED_LOCK('{name}') = {connection}, 0)")).collect::<String>();
    let query = sql_query(format!("SELECT CAST(0{held} AS SIGNED) AS held"));
    Ok(query.get_result::<Held>(conn)?.held > 0)
}
