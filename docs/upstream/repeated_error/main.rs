//! With libmysqlclient, a cached prepared statement that has failed once returns that error for ever.

use std::{env, error::Error};

use diesel::{connection::SimpleConnection, prelude::*};

diesel::table! { orders { id -> Integer } }

fn main() -> Result<(), Box<dyn Error>> {
    let mut conn = MysqlConnection::establish(&env::var("DATABASE_URL")?)?;
    conn.batch_execute("CREATE TEMPORARY TABLE orders (id INT PRIMARY KEY)")?;
    for id in [1, 1, 2, 3] {
        // A typed query: Diesel prepares it once for each connection.
        println!("{id}: {:?}", diesel::insert_into(orders::table).values(orders::id.eq(id)).execute(&mut conn));
    }
    println!("stored: {:?}", orders::table.select(orders::id).load::<i32>(&mut conn)?);
    Ok(())
}
