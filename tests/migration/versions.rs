//! Tests that a set of migrations is refused if Diesel's table can't record its versions, and that no record is missed.

use diesel::connection::SimpleConnection;
use diesel_named_lock::migration::{self, MigrationError, MigrationExt};
use tempfile::TempDir;
use testkit::common::*;

use crate::fixture::*;

const CREATE: &str = "CREATE TABLE created (id INT)";

#[track_caller]
fn assert_every_call_is_refused(database: &Database, folder: &TempDir, names: &[&str]) {
    let (mut conn, before) = (database.connect(), applied(database));
    for result in [
        conn.run_pending_migrations_locked(source(folder), AMPLE_TIME).map(drop),
        conn.revert_all_migrations_locked(source(folder), AMPLE_TIME).map(drop),
        migration::run_pending(&mut conn, source(folder)).map(drop),
    ] {
        let Err(error @ MigrationError::InvalidVersion { .. }) = result else { panic!("{result:?}") };
        assert!(names.iter().all(|name| error.to_string().contains(name)), "{error}");
    }
    assert_eq!(applied(database), before);
    assert!(!database.has_table("created"));
}

#[test]
fn a_version_of_more_than_50_characters_is_refused_before_any_migration_runs() {
    let [longest, too_long] = [50, 51].map(|length| format!("{}_long", "9".repeat(length)));
    let database = database();
    assert_every_call_is_refused(
        &database,
        &migrations(&[("1_one", CREATE, ""), (&too_long, "DO 0", "")]),
        &[&too_long, "check the data"],
    );
    database
        .connect()
        .run_pending_migrations_locked(source(&migrations(&[(&longest, CREATE, "")])), AMPLE_TIME)
        .unwrap();
    assert_eq!(applied(&database), ["9".repeat(50)]);
}

#[test]
fn two_migrations_with_one_version_are_refused_even_if_that_version_is_recorded() {
    for (first, second) in [("2026-01-01_one", "20260101_two"), ("2026a_one", "2026A_two")] {
        let (database, both) = (database(), migrations(&[(first, "DO 0", "DO 0"), (second, CREATE, "DO 0")]));
        assert_every_call_is_refused(&database, &both, &[first, second, "the schema and the data"]);
        database
            .connect()
            .run_pending_migrations_locked(source(&migrations(&[(first, "DO 0", "")])), AMPLE_TIME)
            .unwrap();
        assert_every_call_is_refused(&database, &both, &["2026"]);
    }
}

#[test]
fn a_version_that_differs_from_a_recorded_one_only_in_letter_case_is_refused() {
    let database = database();
    database
        .connect()
        .run_pending_migrations_locked(source(&migrations(&[("v1_one", "DO 0", "")])), AMPLE_TIME)
        .unwrap();
    assert_every_call_is_refused(&database, &migrations(&[("V1_one", CREATE, "")]), &["V1_one", "version v1"]);
}

#[test]
fn sql_select_limit_hides_no_recorded_version() {
    let (database, folder) = (database(), three_tables());
    let mut conn = database.connect();
    conn.run_pending_migrations_locked(source(&folder), AMPLE_TIME).unwrap();
    conn.batch_execute("SET sql_select_limit = 1").unwrap();
    assert_eq!(conn.run_pending_migrations_locked(source(&folder), AMPLE_TIME).unwrap(), []);
    assert_eq!(conn.revert_all_migrations_locked(source(&folder), AMPLE_TIME).unwrap().len(), 3);
}
