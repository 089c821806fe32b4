//! Tests singleton jobs on a real server. Choose the server with `TEST_SERVER=mariadb` (the default),
//! `TEST_SERVER=mysql` or `DATABASE_URL`.

mod backfills;
mod bad_input;
mod clock;
mod contention;
mod cost;
mod cutting;
mod database;
mod due;
mod each_statement;
mod ends;
mod given_up;
mod interrupted;
mod keys;
mod late_repairs;
mod long_runs;
mod lost;
mod machine;
mod maintenance;
mod make_due;
mod mark_done;
mod model;
mod monitor;
mod names;
#[cfg(feature = "async")]
mod nonblocking;
mod not_due_without_lock;
mod outdated_ledger;
mod paced_keys;
mod per_database;
mod periods;
mod processes;
mod repair;
mod retries;
mod schedules;
mod sessions;
mod simulation;
mod status;
mod transactions;
mod uncommitted;
mod whole_ledger;
mod within;
mod without_table;
