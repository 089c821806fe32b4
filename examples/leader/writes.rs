//! The rows that a leader writes. Each write first checks that the leader's term is still current.

#![allow(missing_docs, reason = "for what Diesel's macros make")]

use diesel::{dsl::sql, mysql::Mysql, prelude::*, sql_types::BigInt};
use diesel_named_lock::{
    fence::{self, FenceError},
    leadership::Leadership,
};

use crate::LOCK;

diesel::table! {
    writes (at) {
        at -> BigInt,
        process -> Integer,
        term -> BigInt,
    }
}

/// One write by a leader. `at` is in microseconds, and comes from the server's clock so that all processes use the same
/// clock.
#[derive(Clone, Copy, Queryable, Selectable, Insertable)]
#[diesel(table_name = writes, check_for_backend(Mysql))]
pub struct Write {
    pub at: i64,
    pub process: i32,
    pub term: i64,
}

/// Writes one row. Fails once another leader has been elected, even if this process has not noticed that yet.
pub fn write(
    process: i32,
    leadership: &Leadership<MysqlConnection>,
    writer: &mut MysqlConnection,
) -> Result<(), FenceError> {
    let term = leadership.term().expect("the table of the fencing tokens is there");
    writer.transaction(|conn| {
        fence::check(conn, LOCK, term)?;
        let write = Write { at: server_clock(conn)?, process, term: term.get() as i64 };
        diesel::insert_into(writes::table).values(write).execute(conn)?;
        Ok(())
    })
}

pub fn server_clock(conn: &mut MysqlConnection) -> QueryResult<i64> {
    diesel::select(sql::<BigInt>("CAST(UNIX_TIMESTAMP(SYSDATE(6)) * 1000000 AS SIGNED)")).get_result(conn)
}
