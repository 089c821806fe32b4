use std::time::Duration;

use diesel::{prelude::*, r2d2::ConnectionManager};
use diesel_named_lock::{NamedLockError, pool::NamedLockPool};

diesel::table! { bookings { id -> BigInt, room -> BigInt, starts -> BigInt, ends -> BigInt } }

// Create this once, with `NamedLockPool::new(pool)`.
type Locks = NamedLockPool<ConnectionManager<MysqlConnection>>;

pub fn book(locks: &Locks, room: i64, starts: i64, ends: i64) -> (u16, &'static str) {
    if starts >= ends {
        return (400, "invalid times");
    }
    let booked = locks.with_named_lock_transaction(format!("hotel:room:{room}"), Duration::from_secs(5), |conn| {
        let overlaps = bookings::room.eq(room).and(bookings::starts.lt(ends)).and(bookings::ends.gt(starts));
        if bookings::table.filter(overlaps).count().get_result::<i64>(conn)? > 0 {
            return Ok((409, "taken")); // `Ok` commits, so a refusal after a write must return `Err`.
        }
        let booking = (bookings::room.eq(room), bookings::starts.eq(starts), bookings::ends.eq(ends));
        diesel::insert_into(bookings::table).values(booking).execute(conn)?;
        Ok((201, "booked"))
    });
    booked.unwrap_or_else(|error: NamedLockError| {
        eprintln!("could not book: {error}");
        if error.is_transient() { (503, "busy") } else { (500, "failed") }
    })
}
