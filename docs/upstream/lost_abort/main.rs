//! Makes a write on one Galera node abort transactions on another node, and counts the transactions that report no
//! error although only a part of them was stored. An optional argument replaces that write with other SQL.

use std::{env, error::Error, process::ExitCode, thread, time::Duration};

use diesel::{connection::SimpleConnection, prelude::*};

diesel::table! { lost_abort_writes (round, step) { round -> Unsigned<Integer>, step -> Text } }
use lost_abort_writes::{round, step, table as writes};

const ROUNDS: u32 = 2000;
const SET_UP: &str = "CREATE OR REPLACE TABLE lost_abort_counter (id INT PRIMARY KEY, n INT) SELECT 1 AS id, 0 AS n;
    CREATE OR REPLACE TABLE lost_abort_writes (round INT UNSIGNED, step VARCHAR(5), PRIMARY KEY (round, step))";
const INCREMENT: &str = "UPDATE lost_abort_counter SET n = n + 1 WHERE id = 1";

type Read = fn(&mut MysqlConnection) -> QueryResult<()>;

const READS: [(&str, Read); 3] = [
    // Diesel does not cache a query with `eq_any`, so it prepares, executes and closes the statement each time.
    ("prepared each time", |conn| writes.select(step).filter(round.eq_any([0])).load::<String>(conn).map(drop)),
    ("prepared once", |conn| writes.select(step).filter(round.eq(0)).load::<String>(conn).map(drop)),
    ("text protocol", |conn| conn.batch_execute("SELECT step FROM lost_abort_writes WHERE round = 0")),
];

fn main() -> Result<ExitCode, Box<dyn Error>> {
    let mut rival = connect("OTHER_NODE_URL")?;
    let conflict = env::args().nth(1).unwrap_or(INCREMENT.into());
    let mut status = ExitCode::SUCCESS;
    for (title, read) in READS {
        rival.batch_execute(SET_UP)?;
        let (mut failed, mut whole, mut only_last) = (0, 0, 0);
        for number in 1..=ROUNDS {
            // Each round has a new connection, so that an earlier round's error can't affect it.
            let outcome = race(&mut connect("DATABASE_URL")?, number, read, || rival.batch_execute(&conflict))?;
            let stored: Vec<String> = writes.select(step).filter(round.eq(number)).order(step).load(&mut rival)?;
            match outcome {
                Err(_) if stored.is_empty() => failed += 1,
                Ok(()) if stored == ["first", "last"] => whole += 1,
                Ok(()) if stored == ["last"] => only_last += 1,
                _ => println!("round {number}: returned {outcome:?}, and stored {stored:?}"),
            }
        }
        println!("{title}: {failed} failed, {whole} stored both rows, {only_last} succeeded without the first row");
        if failed + whole < ROUNDS {
            status = ExitCode::FAILURE;
        }
    }
    Ok(status)
}

/// Opens a connection whose statements see everything that the other node has committed.
fn connect(variable: &str) -> Result<MysqlConnection, Box<dyn Error>> {
    let mut conn = MysqlConnection::establish(&env::var(variable).map_err(|error| format!("{variable}: {error}"))?)?;
    conn.batch_execute("SET SESSION wsrep_sync_wait = 7")?;
    Ok(conn)
}

/// Runs a transaction on `conn`, and calls `conflict` after the transaction's first insert. The inner result is that
/// of the transaction.
fn race(
    conn: &mut MysqlConnection,
    number: u32,
    read: Read,
    conflict: impl FnOnce() -> QueryResult<()>,
) -> QueryResult<QueryResult<()>> {
    let insert = |name| format!("INSERT INTO lost_abort_writes VALUES ({number}, '{name}')");
    conn.batch_execute("BEGIN")?;
    conn.batch_execute(INCREMENT)?;
    conn.batch_execute(&insert("first"))?;
    // If Diesel caches the read, this prepares it before the race.
    read(conn)?;
    thread::scope(|scope| {
        let transaction = scope.spawn(|| {
            (0..20).try_for_each(|_| read(conn))?;
            conn.batch_execute(&insert("last"))?;
            conn.batch_execute("COMMIT")
        });
        thread::sleep(Duration::from_micros(5) * (number % 100));
        conflict()?;
        Ok(transaction.join().expect("the transaction does not panic"))
    })
}
