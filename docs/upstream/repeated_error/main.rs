//! With libmysqlclient, a cached prepared statement that has failed once keeps returning that error.

use std::{env, error::Error};

use diesel::{connection::SimpleConnection, prelude::*};

diesel::table! { orders { id -> Integer } }

fn main() -> Result<(), Box<dyn Error>> {
    let mut conn = MysqlConnection::establish(&env::var("DATABASE_URL")?)?;
    conn.batch_execute("CREATE TEMPORARY TABLE orders (id INT PRIMARY KEY)")?;
    for id in [1, 1, 2, 3] {
        // Diesel prepares this statement once for each connection, and then reuses it.
        println!("{id}: {:?}", diesel::insert_into(orders::table).values(orders::id.eq(id)).execute(&mut conn));
    }
    println!("stored: {:?}", orders::table.select(orders::id).load::<i32>(&mut conn)?);
    Ok(())
}
