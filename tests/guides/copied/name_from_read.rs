use std::time::Duration;

use diesel::prelude::*;
use diesel_named_lock::NamedLockExt;

diesel::table! { orders { id -> Integer, customer -> Integer } }

pub fn pay(conn: &mut MysqlConnection, id: i32) -> QueryResult<()> {
    let order = orders::table.find(id);
    loop {
        let customer: i32 = order.select(orders::customer).first(conn)?;
        let name = format!("customer:{customer}");
        let is_done = conn.with_named_lock_transaction(name, Duration::from_secs(30), |conn| {
            // The order may have moved to another customer during the wait.
            if order.select(orders::customer).for_update().first::<i32>(conn)? != customer {
                return Ok(false);
            }
            pay_from_balance(conn, id).map(|_| true)
        })?;
        if is_done {
            return Ok(());
        }
    }
}
