//! Makes each statement of a locked transaction fail in turn. Each time, the transaction's result must agree with what
//! was written to the table, and the lock must end up free.

use diesel::{connection::SimpleConnection, result::Error};
use diesel_named_lock::{NamedLock, NamedLockError};
use testkit::{common::*, database::database, statement_failures::statement_failures};

#[test]
fn a_transaction_is_committed_if_and_only_if_the_result_is_ok_or_lost() {
    let database = database();
    let mut observer = database.connect();
    observer.batch_execute("CREATE TABLE written (name VARCHAR(64)) ENGINE = InnoDB").unwrap();
    for (is_prepared, succeeds) in [(false, false), (false, true), (true, false), (true, true)] {
        for failure in statement_failures(&database.tcp_url()) {
            let (name, mut conn) = (unique_name("each"), failure.connect());
            let lock = NamedLock::new(&name).unwrap();
            let lock = if is_prepared { lock.prepared_transaction() } else { lock };
            let result = lock.run_transaction(&mut conn, |conn| {
                conn.batch_execute(&format!("INSERT INTO written VALUES ('{name}')"))?;
                if succeeds { Ok(()) } else { Err(NamedLockError::from(Error::NotFound)) }
            });
            failure.finish(&mut conn);
            assert_free_soon(&name);
            // If a transaction was left open, the connection's next user would commit it. Imitate that user, so that
            // the count below includes any row that the open transaction wrote.
            let _ = conn.batch_execute("COMMIT");
            let rows = number(&mut observer, &format!("SELECT COUNT(*) AS number FROM written WHERE name = '{name}'"));
            assert_eq!(rows == Some(1), matches!(result, Ok(()) | Err(NamedLockError::Lost { .. })), "{result:?}");
        }
    }
}
