use std::time::Duration;

use diesel::prelude::*;
use diesel_named_lock::NamedLockConnection;
use diesel_named_lock::job::{JobOutcome, SingletonJob};

pub fn tick(conn: &mut impl NamedLockConnection) -> QueryResult<JobOutcome<usize>> {
    SingletonJob::new("shop:clean-up")?
        .per_database()
        .once_per(Duration::from_secs(24 * 60 * 60))
        .run(conn, archive_old_carts)
}
