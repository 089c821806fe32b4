//! Runs the examples as a user would.
//!
//! Select the server with `TEST_SERVER=mariadb` (the default), `TEST_SERVER=mysql` or `DATABASE_URL`.

mod demonstrations;
mod program;
mod pymysqllock;
