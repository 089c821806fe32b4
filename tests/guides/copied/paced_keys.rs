use std::time::Duration;

use diesel::prelude::*;
use diesel_named_lock::job::{JobOutcome, SingletonJob};

pub fn send_next(conn: &mut MysqlConnection, keys: &[&str]) -> QueryResult<JobOutcome<()>> {
    let pace = SingletonJob::new("shop:mail:pace")?.at_most_every(Duration::from_hours(1));
    pace.run(conn, |conn| {
        for key in keys {
            let job = SingletonJob::new("shop:mail")?.once_for(key);
            if let JobOutcome::Ran(_) = job.run_transaction(conn, |conn| send(conn, key))? {
                break;
            }
        }
        Ok(())
    })
}
