//! Injects random faults into the servers, sessions, statements and contender processes of a storm.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, Mutex},
    thread::{self, JoinHandle},
    time::Duration,
};

use diesel::{connection::SimpleConnection, prelude::*, sql_query, sql_types::BigInt};
use rustix::process::Signal;
use test_server::Server;
use testkit::backend::DbConnection;

use super::supervisor::Supervisor;
use crate::fixture::*;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Fault {
    /// Kills the given number of servers at once with SIGKILL, and restarts them.
    KillServers(usize),
    /// Suspends the given number of servers at once with SIGSTOP, and resumes them later.
    StopServers(usize),
    /// Kills the session that holds the lock, on the given number of nodes at once.
    KillHolder(usize),
    /// Kills a session that is waiting for the lock.
    KillWaiter,
    /// Kills a random session.
    KillAny,
    /// Sends `KILL QUERY` to the holder, a waiter, or a random session.
    KillQuery,
    /// Kills a child process with SIGKILL, and starts a replacement.
    KillContender,
    /// Suspends a child process with SIGSTOP, and resumes it later.
    FreezeContender,
}

/// How often each fault is tried in one round. Each round runs its faults in a random order.
const ROUND: [(Fault, usize); 12] = [
    (Fault::KillServers(1), 2),
    (Fault::KillServers(2), 1),
    (Fault::StopServers(1), 3),
    (Fault::StopServers(2), 1),
    (Fault::KillHolder(1), 8),
    (Fault::KillHolder(2), 4),
    (Fault::KillHolder(3), 4),
    (Fault::KillWaiter, 6),
    (Fault::KillAny, 4),
    (Fault::KillQuery, 10),
    (Fault::KillContender, 3),
    (Fault::FreezeContender, 2),
];

/// The kind of session that a `KILL` statement targets.
#[derive(Debug, Clone, Copy)]
enum Target {
    Holder,
    Waiter,
    Any,
}

pub struct FaultInjector {
    /// A server's mutex stays locked for as long as that server is down or suspended.
    servers: Arc<[Mutex<Server>; 3]>,
    urls: [String; 3],
    name: String,
    supervisor: Arc<Supervisor>,
    /// The faults that remain in the current round.
    planned: Vec<Fault>,
    /// How often each fault was injected successfully.
    pub injected: BTreeMap<Fault, usize>,
    threads: Vec<JoinHandle<()>>,
}

impl FaultInjector {
    pub fn new(servers: Arc<[Mutex<Server>; 3]>, urls: [String; 3], name: String, supervisor: Arc<Supervisor>) -> Self {
        let injected = ROUND.iter().map(|(fault, _)| (*fault, 0)).collect();
        Self { servers, urls, name, supervisor, planned: Vec::new(), injected, threads: Vec::new() }
    }

    pub fn has_injected_each_fault(&self) -> bool {
        self.injected.values().all(|count| *count > 0)
    }

    pub fn inject_next(&mut self) {
        if self.planned.is_empty() {
            self.planned = ROUND.iter().flat_map(|(fault, count)| std::iter::repeat_n(*fault, *count)).collect();
            fastrand::shuffle(&mut self.planned);
        }
        let Some(fault) = self.planned.pop() else { return };
        self.threads.retain(|handle| !handle.is_finished());
        let succeeded = match fault {
            Fault::KillServers(count) => self.disrupt_servers(count, |server| {
                kill_9(server);
                thread::sleep(Duration::from_millis(fastrand::u64(..1_000)));
                server.start_again().expect("a server that starts again");
            }),
            Fault::StopServers(count) => self.disrupt_servers(count, |server| {
                signal(server, Signal::STOP);
                thread::sleep(Duration::from_millis(fastrand::u64(50..2_000)));
                signal(server, Signal::CONT);
            }),
            Fault::KillHolder(count) => self.kill(Target::Holder, count, "KILL"),
            Fault::KillWaiter => self.kill(Target::Waiter, 1, "KILL"),
            Fault::KillAny => self.kill(Target::Any, 1, "KILL"),
            Fault::KillQuery => {
                let target = fastrand::choice([Target::Holder, Target::Waiter, Target::Any]).expect("a choice");
                self.kill(target, 1, "KILL QUERY")
            }
            Fault::KillContender => self.supervisor.replace_one(),
            Fault::FreezeContender => {
                let (supervisor, time) = (self.supervisor.clone(), Duration::from_millis(fastrand::u64(100..5_000)));
                self.threads.push(thread::spawn(move || supervisor.freeze_one(time)));
                true
            }
        };
        if succeeded {
            *self.injected.entry(fault).or_default() += 1;
        }
    }

    /// Runs `disrupt` on `count` random healthy servers, each on a background thread. Returns `false` and does nothing
    /// if too few servers are healthy.
    fn disrupt_servers(&mut self, count: usize, disrupt: impl Fn(&mut Server) + Clone + Send + 'static) -> bool {
        let nodes: Vec<usize> = self.healthy_servers().into_iter().take(count).collect();
        if nodes.len() < count {
            return false;
        }
        for node in nodes {
            let (servers, disrupt) = (self.servers.clone(), disrupt.clone());
            self.threads.push(thread::spawn(move || disrupt(&mut servers[node].lock().expect("no panic"))));
        }
        true
    }

    /// Returns the indexes of the servers that are neither down nor suspended, in a random order.
    fn healthy_servers(&self) -> Vec<usize> {
        let mut healthy: Vec<usize> = (0..3).filter(|node| self.servers[*node].try_lock().is_ok()).collect();
        fastrand::shuffle(&mut healthy);
        healthy
    }

    /// Looks for a `target` session on each of `count` servers, and then sends the `kill` statement to all of them.
    /// Returns whether every statement was sent and succeeded.
    fn kill(&self, target: Target, count: usize, kill: &str) -> bool {
        const LOOKUPS: u32 = 20;

        let connect = |node: usize| DbConnection::establish(&self.urls[node]).ok();
        // A server that was healthy a moment ago may have died since, so failed connections are skipped.
        let mut conns: Vec<_> = self.healthy_servers().into_iter().take(count).filter_map(connect).collect();
        if conns.len() < count {
            return false;
        }
        let mut find_sessions = || conns.iter_mut().map(|conn| self.session(conn, target)).collect::<Option<Vec<_>>>();
        let Some(sessions) = (0..LOOKUPS).find_map(|_| find_sessions()) else { return false };
        let interrupts = conns.iter_mut().zip(sessions);
        let interrupted = interrupts.map(|(conn, session)| conn.batch_execute(&format!("{kill} {session}")).is_ok());
        interrupted.filter(|succeeded| *succeeded).count() == count
    }

    fn session(&self, conn: &mut DbConnection, target: Target) -> Option<i64> {
        #[derive(QueryableByName)]
        struct Session {
            #[diesel(sql_type = BigInt)]
            id: i64,
        }

        let condition = match target {
            Target::Holder => format!("ID = IS_USED_LOCK('{}')", self.name),
            Target::Waiter => "STATE = 'User lock'".to_owned(),
            Target::Any => "USER = 'root' AND ID <> CONNECTION_ID()".to_owned(),
        };
        let query = format!("SELECT CAST(ID AS SIGNED) AS id FROM information_schema.PROCESSLIST WHERE {condition}");
        let sessions: Vec<Session> = sql_query(query).load(conn).ok()?;
        fastrand::choice(sessions).map(|session| session.id)
    }

    /// Waits until all servers and contenders are running again, and returns how often each fault was injected.
    pub fn finish(self) -> BTreeMap<Fault, usize> {
        for handle in self.threads {
            handle.join().expect("no panic");
        }
        self.injected
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::KillServers(count) => write!(f, "kill -9 of {count} servers"),
            Self::StopServers(count) => write!(f, "SIGSTOP of {count} servers"),
            Self::KillHolder(count) => write!(f, "KILL of the holder on {count} nodes"),
            Self::KillWaiter => write!(f, "KILL of a waiter"),
            Self::KillAny => write!(f, "KILL of any session"),
            Self::KillQuery => write!(f, "KILL QUERY"),
            Self::KillContender => write!(f, "kill -9 of a client"),
            Self::FreezeContender => write!(f, "SIGSTOP of a client"),
        }
    }
}
