//! Executes the SQL on standard input, so that the test needs no client program.

use std::{env, error::Error, io};

use diesel::{connection::SimpleConnection, prelude::*};

fn main() -> Result<(), Box<dyn Error>> {
    Ok(MysqlConnection::establish(&env::var("DATABASE_URL")?)?.batch_execute(&io::read_to_string(io::stdin())?)?)
}
