//! Tests the `named-lock` program in the ways that users run it: on a terminal, in a script, and without any
//! environment, as under cron.
//!
//! Select the server with `TEST_SERVER=mariadb` (the default) or `TEST_SERVER=mysql`.

mod authentication;
mod breaking;
mod certificates;
mod challenges;
mod credential_files;
mod cron;
mod descendants;
mod doctor;
mod families;
mod fenced;
mod fixture;
mod flock;
mod full_servers;
mod group_signals;
mod includes;
mod init;
mod jobs;
mod listing;
mod login;
mod make_due;
mod manual;
mod mark_done;
mod monitor;
mod option_files;
mod outages;
mod output;
mod piles;
mod process_list;
mod quorum;
mod recipes;
mod repair;
mod rotation;
mod router;
mod run;
mod run_as_job;
mod same_instant;
mod saved_files;
mod several;
mod site;
mod slips;
mod special_servers;
mod stopping;
mod terminal;
mod text;
mod top;
