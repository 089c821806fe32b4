//! A thread that samples the holder of each lock, and checks that a dropped section doesn't keep a lock for too long.

use std::{
    collections::HashMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use diesel::{
    QueryableByName,
    prelude::*,
    sql_query,
    sql_types::{BigInt, Nullable},
};
use testkit::common::{connect, number, process_list, wait_until};

/// How long a session may hold a lock after its section was dropped. The server checks only once a second whether a
/// waiting session's connection is closed, and ending the session takes a little longer.
const MAX_HELD_AFTER_DROP: Duration = Duration::from_secs(2);
/// Roughly the number of samples that are taken during `MAX_HELD_AFTER_DROP`. A lock counts as held for too long only
/// if both that duration and this number of samples are exceeded. The number of samples gives a busy server more time
/// to end a session, because such a server also responds more slowly to the sampling query.
const MAX_SAMPLES: u32 = 250;

#[derive(QueryableByName)]
struct Holder {
    #[diesel(sql_type = BigInt)]
    lock: i64,
    #[diesel(sql_type = Nullable<BigInt>)]
    session: Option<i64>,
}

/// Maps the connection id of each dropped section to the time of the drop.
#[derive(Default)]
pub struct Dropped(Mutex<HashMap<i64, Instant>>);

impl Dropped {
    pub fn record(&self, session: i64) {
        self.0.lock().unwrap().insert(session, Instant::now());
    }

    pub fn contains(&self, session: i64) -> bool {
        self.0.lock().unwrap().contains_key(&session)
    }
}

pub struct Observer {
    stop: Arc<AtomicBool>,
    names: Vec<String>,
    dropped: Arc<Dropped>,
    thread: JoinHandle<Duration>,
}

impl Observer {
    pub fn start(names: Vec<String>, dropped: Arc<Dropped>) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let thread = thread::spawn({
            let (stop, names, dropped) = (stop.clone(), names.clone(), dropped.clone());
            move || observe(&names, &dropped, &stop)
        });
        Self { stop, names, dropped, thread }
    }

    /// Waits until all locks are free and the sessions of all dropped sections have ended. Returns the longest time for
    /// which a lock stayed held after a drop.
    pub fn finish(self) -> Duration {
        let (mut conn, holders) = (connect(), holders_query(&self.names));
        wait_until("every lock to be free", || {
            sql_query(&holders).load::<Holder>(&mut conn).unwrap().iter().all(|held| held.session.is_none())
        });
        let alive = self.dropped.session_count_query();
        wait_until("the sessions to be gone", || number(&mut conn, &alive) == Some(0));
        self.stop.store(true, SeqCst);
        self.thread.join().expect("no lock is held for too long")
    }
}

fn observe(names: &[String], dropped: &Dropped, stop: &AtomicBool) -> Duration {
    let (mut conn, query) = (connect(), holders_query(names));
    // Tracks the locks that dropped sessions still hold. The key is the lock's index and the session's id. The value is
    // the start of the hold, and the number of samples in which the session held the lock.
    let mut seen: HashMap<(i64, i64), (Instant, u32)> = HashMap::new();
    let mut longest = Duration::ZERO;
    let mut last_sampled_at = Instant::now();
    while !stop.load(SeqCst) {
        let sampled_at = Instant::now();
        let holders = sql_query(&query).load::<Holder>(&mut conn).unwrap();
        let of_dropped = |Holder { lock, session }: Holder| {
            // A session that was dropped while waiting may acquire its lock later. So measure from the drop or from the
            // previous sample, whichever is later.
            let since = dropped.0.lock().unwrap().get(&session?)?.max(&last_sampled_at).to_owned();
            let key = (lock, session?);
            let (since, samples) = seen.get(&key).copied().unwrap_or((since, 0));
            Some((key, (since, samples + 1)))
        };
        seen = holders.into_iter().filter_map(of_dropped).collect();
        for ((lock, session), (since, samples)) in &seen {
            let (held, name) = (sampled_at.saturating_duration_since(*since), &names[*lock as usize]);
            assert!(
                held < MAX_HELD_AFTER_DROP || *samples < MAX_SAMPLES,
                "{name} is held by {session}, {held:?} after its drop"
            );
            longest = longest.max(held);
        }
        last_sampled_at = sampled_at;
        thread::sleep(Duration::from_millis(2));
    }
    longest
}

fn holders_query(names: &[String]) -> String {
    let of = |(index, name): (usize, &String)| {
        format!("SELECT {index} AS `lock`, CAST(IS_USED_LOCK('{name}') AS SIGNED) AS session")
    };
    let all: Vec<_> = names.iter().enumerate().map(of).collect();
    all.join(" UNION ALL ")
}

impl Dropped {
    fn session_count_query(&self) -> String {
        let ids: Vec<_> = self.0.lock().unwrap().keys().map(i64::to_string).collect();
        format!("SELECT COUNT(*) AS number FROM {} WHERE ID IN ({})", process_list(), ids.join(", "))
    }
}
