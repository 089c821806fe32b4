//! Two processes of a web service use a named lock to sell from one stock, while clients disconnect in up to a third of
//! the requests.
//!
//! Each request reads the stock, writes it back reduced by one, and records a sale. Without a lock, concurrent requests
//! would overwrite each other's updates. When a client disconnects, the handler's future is dropped, and the lock must
//! not leak in that case. The application's code is in `service.rs`.
//!
//! `examples/run web` runs this example on a private server, or on the server at `DATABASE_URL` if that is set.

#![allow(missing_docs, reason = "for what Diesel's macros make")]

use std::{env, error::Error};

mod clients;
mod demonstration;
mod service;

diesel::table! {
    diesel_named_lock_stock (id) {
        id -> Integer,
        amount -> Integer,
    }
}

diesel::table! {
    diesel_named_lock_sales (id) {
        id -> Integer,
        left_in_stock -> Integer,
    }
}

const LOCK: &str = "example:web:stock";

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    match env::args().nth(1) {
        None => demonstration::run().await,
        Some(_) => service::serve(&env::var("DATABASE_URL")?).await,
    }
}
