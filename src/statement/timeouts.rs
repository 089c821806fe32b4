//! The statements that read and set a session's timeouts.

use diesel::{
    query_builder::{AstPass, Query, QueryFragment},
    result::QueryResult,
    sql_types::{BigInt, Unsigned},
};

use super::{Statement, backend::NamedLockBackend, cached};

/// The timeouts of one session, in seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Timeouts {
    pub(crate) session: u64,
    /// `wait_timeout`, which limits the time between two statements.
    pub(crate) wait: u64,
    /// `net_read_timeout`, which limits a stall while the server reads a statement.
    pub(crate) read: u64,
    /// `net_write_timeout`, which limits a stall while the server writes a response.
    pub(crate) write: u64,
}

impl Timeouts {
    pub(crate) fn at_most(self, limit: u64) -> Self {
        let Self { session, wait, read, write } = self;
        Self { session, wait: wait.min(limit), read: read.min(limit), write: write.min(limit) }
    }
}

pub(crate) struct ReadTimeouts;

/// Sets the session's timeouts. Has no effect unless `CONNECTION_ID()` equals [`Timeouts::session`].
#[derive(Clone, Copy)]
pub(crate) struct SetTimeouts(pub(crate) Timeouts);

impl<DB: NamedLockBackend> QueryFragment<DB> for ReadTimeouts {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        out.push_sql("CONNECTION_ID(), @@wait_timeout, @@net_read_timeout, @@net_write_timeout");
        Ok(())
    }
}

impl<DB: NamedLockBackend> QueryFragment<DB> for SetTimeouts {
    fn walk_ast<'b>(&'b self, mut out: AstPass<'_, 'b, DB>) -> QueryResult<()> {
        let Timeouts { session, wait, read, write } = &self.0;
        out.push_sql("SET SESSION ");
        for (variable, seconds) in
            [("wait_timeout", wait), (", net_read_timeout", read), (", net_write_timeout", write)]
        {
            out.push_sql(variable);
            // The cast is needed because MySQL treats a bare parameter inside `IF` as a string, and does not accept a
            // string as a timeout.
            out.push_sql(" = IF(CONNECTION_ID() = ");
            DB::bind::<Unsigned<BigInt>, _>(&mut out, session)?;
            out.push_sql(", CAST(");
            DB::bind::<Unsigned<BigInt>, _>(&mut out, seconds)?;
            out.push_sql(" AS UNSIGNED), @@");
            out.push_sql(variable.trim_start_matches(", "));
            out.push_sql(")");
        }
        Ok(())
    }
}

impl Query for ReadTimeouts {
    type SqlType = (Unsigned<BigInt>, Unsigned<BigInt>, Unsigned<BigInt>, Unsigned<BigInt>);
}

cached!(ReadTimeouts => ReadTimeouts, SetTimeouts => SetTimeouts);

impl Statement for ReadTimeouts {
    type Row = (u64, u64, u64, u64);
    type Response = Timeouts;

    fn read(&self, (session, wait, read, write): Self::Row) -> Timeouts {
        Timeouts { session, wait, read, write }
    }
}
