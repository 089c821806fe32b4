//! Tests the blocking API against a real server. Choose the server with `TEST_SERVER=mariadb` (the default) or
//! `TEST_SERVER=mysql`, or set `DATABASE_URL` to use a running one.

mod clean_sessions;
mod clean_sessions_interrupted;
mod connections;
mod cost;
mod each_statement;
mod errors;
mod facts;
mod failed_statements;
mod guards;
mod hooks;
mod hooks_at_errors;
mod idle_limit;
mod ignored_mark;
mod interrupted;
mod interrupted_repeatedly;
mod interrupted_transactions;
mod keep_alive;
mod left_in_session;
mod left_open;
mod logging;
mod lost;
mod names;
mod pitfalls_of_peers;
mod prepared_transactions;
mod reentrant_in_transaction;
mod refused_commits;
mod session_settings;
mod several;
mod several_at_once;
mod still_holds;
mod transactions;
mod waiting;
mod watched_guards;
mod ways_out;
mod within;
