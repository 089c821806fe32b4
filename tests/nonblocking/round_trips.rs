//! Tests how many round trips an async section takes, using the server's own status counters.

use diesel::{QueryableByName, sql_query, sql_types::Text};
use diesel_async::RunQueryDsl;
use diesel_named_lock::{
    NamedLockError,
    nonblocking::{NamedLock, NamedLockConnection, NamedLockExt, pool::NamedLockPool},
};
use testkit::{
    backend::{AsyncDbConnection, Db},
    common::{AMPLE_TIME, hold_elsewhere, unique_name},
    nonblocking::{LONG, bb8_of, connect, until},
};
use tokio::join;

#[derive(QueryableByName)]
struct Counter {
    #[diesel(sql_type = Text, column_name = Value)]
    value: String,
}

/// A session's numbers of executed statements, prepared statements, closed statements and `KILL` statements, in that
/// order. Each execution, prepare and close counts as one round trip.
type Counts = [i64; 4];

async fn statement_counts<C: NamedLockConnection<Db>>(conn: &mut C) -> Counts {
    let mut counts = [0; 4];
    for (name, count) in ["Questions", "Com_stmt_prepare", "Com_stmt_close", "Com_kill"].into_iter().zip(&mut counts) {
        let query = sql_query(format!("SHOW SESSION STATUS LIKE '{name}'"));
        *count = query.get_result::<Counter>(conn).await.expect("a counter").value.parse().expect("a number");
    }
    counts
}

/// Returns the increase from the second reading of the counters to the third. Subtracts the cost of one reading, which
/// is the increase from the first to the second.
fn without_counting_overhead([first, second, third]: [Counts; 3]) -> Counts {
    std::array::from_fn(|index| third[index] - second[index] - (second[index] - first[index]))
}

/// Runs `work` twice on one connection, and returns the counts of the second run. The first run prepares the
/// statements.
async fn round_trips_of(work: impl AsyncFn(AsyncDbConnection) -> AsyncDbConnection) -> Counts {
    let mut conn = work(connect().await).await;
    let counting = [statement_counts(&mut conn).await, statement_counts(&mut conn).await];
    let mut conn = work(conn).await;
    without_counting_overhead([counting[0], counting[1], statement_counts(&mut conn).await])
}

#[tokio::test]
async fn a_section_on_a_warm_connection_is_two_round_trips_and_no_prepare() {
    let section = async |mut conn: AsyncDbConnection| {
        conn.with_named_lock(unique_name("cost"), AMPLE_TIME, async |_| Ok::<_, NamedLockError>(())).await.unwrap();
        conn
    };
    assert_eq!(round_trips_of(section).await, [2, 0, 0, 0]);
}

#[tokio::test]
async fn a_locking_read_adds_one_round_trip_to_a_transaction() {
    let table = testkit::nonblocking::table(&mut connect().await).await;
    let [plain, locking] =
        ["", "FOR UPDATE"].map(|locking| format!("SELECT COUNT(*) AS number FROM {table} {locking}"));
    let mut round_trips = Vec::new();
    for read in [plain, locking] {
        let section = async |mut conn: AsyncDbConnection| {
            let work = async |conn: &mut AsyncDbConnection| {
                Ok::<_, NamedLockError>(testkit::nonblocking::number(conn, &read).await)
            };
            conn.with_named_lock_transaction(unique_name("cost"), AMPLE_TIME, work).await.unwrap();
            conn
        };
        round_trips.push(round_trips_of(section).await[0]);
    }
    assert_eq!(round_trips, [5, 6]);
}

#[tokio::test]
async fn a_section_with_a_transaction_is_four_round_trips() {
    let section = async |mut conn: AsyncDbConnection| {
        let ran =
            conn.with_named_lock_transaction(unique_name("cost"), AMPLE_TIME, async |_| Ok::<_, NamedLockError>(()));
        ran.await.unwrap();
        conn
    };
    assert_eq!(round_trips_of(section).await, [4, 0, 0, 0]);
}

#[tokio::test]
async fn a_failed_try_is_one_round_trip_and_a_successful_try_is_two() {
    let (busy, free) = (unique_name("cost_busy"), unique_name("cost_free"));
    let _elsewhere = hold_elsewhere(&busy);
    for (name, ran, round_trips) in [(&busy, None, 1), (&free, Some(()), 2)] {
        let try_it = async |mut conn: AsyncDbConnection| {
            let tried = conn.try_with_named_lock(&**name, async |_| Ok::<_, NamedLockError>(())).await;
            assert_eq!(tried.unwrap(), ran);
            conn
        };
        assert_eq!(round_trips_of(try_it).await, [round_trips, 0, 0, 0], "{name}");
    }
}

#[tokio::test]
async fn a_guard_is_two_round_trips() {
    let lock = NamedLock::new(unique_name("cost_guard")).unwrap();
    let guard = async |conn: AsyncDbConnection| lock.acquire(conn).await.unwrap().release().await.unwrap();
    assert_eq!(round_trips_of(guard).await, [2, 0, 0, 0]);
}

#[tokio::test]
async fn ten_locks_are_acquired_by_one_round_trip_and_released_by_another() {
    for (count, round_trips) in [(2, 2), (10, 2), (11, 4), (100, 20)] {
        let lock =
            NamedLock::all_of((0..count).map(|_| unique_name("many"))).unwrap().timeout(AMPLE_TIME + AMPLE_TIME / 3);
        let section = async |mut conn: AsyncDbConnection| {
            lock.run(&mut conn, async |_| Ok::<_, NamedLockError>(())).await.unwrap();
            conn
        };
        assert_eq!(round_trips_of(section).await, [round_trips, 0, 0, 0], "{count}");
    }
}

#[tokio::test]
async fn a_hand_off_is_one_round_trip() {
    // Raise `max_hand_off_time`, because two sections may take longer than its default on a busy machine.
    let locks = NamedLockPool::builder(bb8_of(1).await).max_hand_off_time(LONG).build();
    let name = unique_name("cost_hand_off");
    // Each section reads the counters inside its closure, so only a hand-off lies between the readings of two sections.
    let section = async |followers: usize| {
        let section = locks.with_named_lock(&*name, AMPLE_TIME, async |conn| {
            let counting = [statement_counts(conn).await, statement_counts(conn).await];
            until("the others to wait", || locks.total_waiting() == followers).await;
            Ok::<_, NamedLockError>(counting)
        });
        section.await.unwrap()
    };
    // Measure the second hand-off, because the first one also prepares its query.
    let (_, [first, second], [third, _]) = join!(section(2), section(1), section(0));
    assert_eq!(without_counting_overhead([first, second, third]), [1, 0, 0, 0]);
}
