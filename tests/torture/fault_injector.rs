//! Injects the faults of the schedule.

use std::{
    collections::{BTreeMap, HashSet},
    io, thread,
    time::Duration,
};

use diesel::{
    MysqlConnection,
    connection::SimpleConnection,
    prelude::*,
    result::QueryResult,
    sql_query,
    sql_types::{BigInt, Nullable, Unsigned},
};

use crate::{
    schedule::{Fault, PlannedFault, Target},
    subject::busy_locks,
    supervisor::{Stopped, Supervisor},
};

/// The number of `KILL QUERY` statements in a [`Fault::Batch`]. They are sent together, so that they interrupt several
/// consecutive statements of the victim.
const BATCH_SIZE: usize = 100;

/// How long the fault injector holds a lock so that workers have time to start waiting for it.
const TIME_FOR_WAITERS: Duration = Duration::from_millis(3);

pub struct FaultInjector {
    /// The only session on the server that faults never target.
    pub conn: MysqlConnection,
    /// The process id of the server.
    server: u32,
    /// How often each fault was injected.
    pub done: BTreeMap<Fault, usize>,
    pub interrupted: HashSet<u64>,
    /// The sessions that were sent `KILL CONNECTION`.
    pub killed_by_injector: HashSet<u64>,
    pub kills: usize,
}

#[derive(QueryableByName)]
struct Session {
    #[diesel(sql_type = Nullable<Unsigned<BigInt>>)]
    id: Option<u64>,
}

impl FaultInjector {
    pub fn new(conn: MysqlConnection, server: u32) -> Self {
        Self {
            conn,
            server,
            done: BTreeMap::new(),
            interrupted: HashSet::new(),
            killed_by_injector: HashSet::new(),
            kills: 0,
        }
    }

    pub fn done(&self) -> usize {
        self.done.values().sum()
    }

    pub fn inject(&mut self, planned: PlannedFault, supervisor: &mut Supervisor) -> io::Result<()> {
        let PlannedFault { fault, victim, time, interrupts, gap, .. } = planned;
        let done = match fault {
            Fault::KillConnection(target) => self.kill_connection(target, victim),
            Fault::KillQuery(target) => self.kill_query(target, victim, 1),
            Fault::Burst(target) => self.burst(target, victim, interrupts, gap),
            Fault::Batch(target) => self.kill_query(target, victim, BATCH_SIZE),
            Fault::Grant => self.kill_at_grant(victim),
            Fault::KillWorker => supervisor.replace(victim).map(|()| true)?,
            Fault::StopWorker => {
                supervisor.stop_for(victim, time);
                true
            }
            Fault::StopServer => {
                let _stopped = Stopped::new(self.server);
                thread::sleep(time);
                true
            }
        };
        if done {
            *self.done.entry(fault).or_default() += 1;
        }
        Ok(())
    }

    /// Returns whether the fault was injected. The victim is recorded before the `KILL` is sent, because a worker
    /// reports the effect immediately.
    fn kill_connection(&mut self, target: Target, victim: usize) -> bool {
        let Some(id) = self.choose(target, victim) else { return false };
        self.killed_by_injector.insert(id);
        self.kill(&format!("KILL CONNECTION {id}"), &[id], 1)
    }

    fn kill_query(&mut self, target: Target, victim: usize, times: usize) -> bool {
        let Some(id) = self.choose(target, victim) else { return false };
        // The session may have just ended. In that case, the server skips the rest of the batch after the first error.
        self.kill(&format!("KILL QUERY {id};").repeat(times), &[id], times)
    }

    /// Sends `KILL QUERY` several times, with pauses that let the victim reach its next statement.
    fn burst(&mut self, target: Target, victim: usize, interrupts: usize, gap: Duration) -> bool {
        let Some(id) = self.choose(target, victim) else { return false };
        (0..interrupts).all(|_| {
            thread::sleep(gap);
            self.kill(&format!("KILL QUERY {id}"), &[id], 1)
        })
    }

    fn choose(&mut self, target: Target, victim: usize) -> Option<u64> {
        let mut sessions = self.sessions(target, victim).unwrap_or_default();
        if sessions.is_empty() {
            sessions = self.sessions(Target::Any, victim).unwrap_or_default();
        }
        (!sessions.is_empty()).then(|| sessions[victim % sessions.len()])
    }

    fn kill(&mut self, sql: &str, victims: &[u64], times: usize) -> bool {
        self.interrupted.extend(victims);
        self.kills += times;
        self.conn.batch_execute(sql).is_ok()
    }

    /// Holds a lock until workers wait for it. Then releases the lock, and interrupts the waiters just as the server
    /// grants the lock to one of them.
    fn kill_at_grant(&mut self, victim: usize) -> bool {
        let locks = busy_locks();
        let name = locks[victim % locks.len()];
        let granted = sql_query(format!("SELECT CAST(GET_LOCK('{name}', 1) AS UNSIGNED) AS id"))
            .get_result::<Session>(&mut self.conn);
        if !matches!(granted, Ok(Session { id: Some(1) })) {
            return false;
        }
        thread::sleep(TIME_FOR_WAITERS);
        let waiters = self.sessions(Target::Waiter, victim).unwrap_or_default();
        // A waiter takes a few hundred microseconds to wake up. `BENCHMARK` delays the `KILL QUERY` by a random time of
        // about that length.
        let count = victim / locks.len() % 64 * 1_000;
        let interrupt: String = waiters.iter().map(|id| format!("KILL QUERY {id};")).collect();
        let sql = format!("DO RELEASE_LOCK('{name}'); DO BENCHMARK({count}, 1); {interrupt}");
        self.kill(&sql, &waiters, waiters.len()) && !waiters.is_empty()
    }

    /// Returns the ids of the sessions that match `target`. Every logged-in session except the fault injector's belongs
    /// to a worker.
    pub fn sessions(&mut self, target: Target, victim: usize) -> QueryResult<Vec<u64>> {
        let condition = match target {
            Target::Any => "",
            Target::Busy => " AND COMMAND <> 'Sleep'",
            Target::Waiter => " AND STATE IN ('User lock', 'User sleep')",
            Target::Holder => {
                let locks = busy_locks();
                &format!(" AND ID = IS_USED_LOCK('{}')", locks[victim % locks.len()])
            }
        };
        let query = format!(
            "SELECT CAST(ID AS UNSIGNED) AS id FROM information_schema.PROCESSLIST \
             WHERE USER = 'root' AND ID <> CONNECTION_ID(){condition} ORDER BY ID"
        );
        let rows: Vec<Session> = sql_query(query).load(&mut self.conn)?;
        Ok(rows.into_iter().filter_map(|row| row.id).collect())
    }
}
