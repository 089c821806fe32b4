//! Follows the election by polling the server.

use std::{
    error::Error,
    thread,
    time::{Duration, Instant},
};

use diesel::{dsl::sql, prelude::*, sql_types::BigInt};

use crate::writes::{Write, writes};

const PATIENCE: Duration = Duration::from_mins(1);

/// Waits for the first write by a leader whose term is later than `term`, and returns that write.
pub fn leader_after(conn: &mut MysqlConnection, term: i64) -> Result<Write, Box<dyn Error>> {
    let next = writes::table.filter(writes::term.gt(term)).order(writes::at).select(Write::as_select());
    look_until("nobody leads", || next.first(conn).optional())
}

/// Waits until exactly `candidates` sessions are waiting for the lock.
pub fn until_waiting(conn: &mut MysqlConnection, candidates: i32) -> Result<(), Box<dyn Error>> {
    let count = "(SELECT COUNT(*) FROM information_schema.PROCESSLIST WHERE DB = DATABASE() AND STATE = 'User lock')";
    look_until("a candidate is missing", || {
        let waiting: i64 = diesel::select(sql::<BigInt>(count)).get_result(conn)?;
        Ok((waiting == i64::from(candidates)).then_some(()))
    })
}

fn look_until<T>(otherwise: &str, mut look: impl FnMut() -> QueryResult<Option<T>>) -> Result<T, Box<dyn Error>> {
    let start = Instant::now();
    while start.elapsed() < PATIENCE {
        if let Some(seen) = look()? {
            return Ok(seen);
        }
        thread::sleep(Duration::from_millis(1));
    }
    Err(otherwise.into())
}
