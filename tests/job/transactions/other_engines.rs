//! Tests `run_transaction` with a closure that writes to a table without transactions.

use std::assert_matches;

use diesel::connection::SimpleConnection;
use diesel_named_lock::job::{JobError, JobState};
use testkit::{
    clusters::start,
    common::{is_mysql, number, skip},
    manual::assert_short,
};

use super::{
    early_commits::{assert_is_retried, assert_succeeds, shop},
    host::{
        Shop,
        Step::{self, Fail, Panic, Sql, Write},
    },
};
use crate::database::{RAN, job};

pub const WRITE_NOTE: &str = "INSERT INTO notes VALUES ('note')";
const SAVEPOINT: &str = "SAVEPOINT nested";
const ROLL_BACK_TO_SAVEPOINT: &str = "ROLLBACK TO SAVEPOINT nested";

/// Asserts that a run with `steps` stores one note and no invoice, and that the next call does not repeat it.
#[track_caller]
pub fn assert_note_is_not_repeated(shop: &Shop, steps: &[Step<'_>]) {
    for host in shop.hosts() {
        let (job, notes) = (job("note").once_for(1), shop.rows("notes"));
        assert_matches!(host.run(&job, steps), None | Some(Err(JobError::CommittedEarly { .. })));
        assert_matches!(host.run(&job, steps), Some(Err(JobError::GivenUp { .. })));
        assert_eq!((shop.rows("notes") - notes, shop.invoices(&job)), (1, 0));
    }
}

/// Returns whether the shared server lets a transaction write to both InnoDB and MyISAM.
pub fn mixes_engines(shop: &Shop) -> bool {
    let refuses = "SELECT (@@log_bin AND @@enforce_gtid_consistency = 'ON') + 0 AS number";
    !is_mysql() || number(&mut shop.connect(), refuses) == Some(0)
}

#[test]
fn a_write_that_the_rollback_cannot_undo_is_not_repeated() {
    let shop = shop();
    if !mixes_engines(&shop) {
        return skip("a server without GTID consistency");
    }
    assert!(!assert_succeeds(&shop, &[Write, Sql(WRITE_NOTE)]));
    // After a temporary table, MySQL's rollback has more than one warning.
    for before in [Write, Sql("CREATE TEMPORARY TABLE scratch (id INT)")] {
        assert_note_is_not_repeated(&shop, &[before, Sql(WRITE_NOTE), Fail]);
    }
    assert_note_is_not_repeated(&shop, &[Write, Sql(WRITE_NOTE), Panic]);
    assert_note_is_not_repeated(&shop, &[Write, Sql(WRITE_NOTE), Sql("ROLLBACK")]);
    assert_note_is_not_repeated(&shop, &[Sql(SAVEPOINT), Write, Sql(WRITE_NOTE), Sql(ROLL_BACK_TO_SAVEPOINT), Fail]);
    if !is_mysql() {
        // MariaDB keeps the warning of the closure's own rollback.
        assert_note_is_not_repeated(&shop, &[Write, Sql(WRITE_NOTE), Sql("ROLLBACK"), Fail]);
    }
    shop.connect().batch_execute("ALTER TABLE notes ENGINE = MEMORY").unwrap();
    assert_note_is_not_repeated(&shop, &[Write, Sql(WRITE_NOTE), Fail]);
}

#[test]
fn a_run_that_has_only_read_such_a_table_or_written_to_a_temporary_innodb_table_is_retried() {
    let temporary = "CREATE TEMPORARY TABLE scratch (id INT) ENGINE = InnoDB; INSERT INTO scratch VALUES (1)";
    assert_is_retried(&shop(), &[Write, Sql("SELECT COUNT(*) INTO @notes FROM notes"), Sql(temporary), Fail]);
}

#[test]
fn a_run_with_a_temporary_innodb_table_is_retried_after_a_rollback_to_a_savepoint() {
    let (shop, temporary) = (shop(), Sql("CREATE TEMPORARY TABLE scratch (id INT) ENGINE = InnoDB"));
    for end in [Fail, Panic] {
        assert_is_retried(&shop, &[temporary, Sql(SAVEPOINT), Write, Sql(ROLL_BACK_TO_SAVEPOINT), end]);
        assert_is_retried(&shop, &[Sql(SAVEPOINT), temporary, Write, Sql(ROLL_BACK_TO_SAVEPOINT), end]);
    }
}

#[test]
fn a_run_with_a_temporary_memory_table_is_retried_if_the_account_sees_only_innodb_tables() {
    let temporary = "CREATE TEMPORARY TABLE scratch (id INT) ENGINE = MEMORY; INSERT INTO scratch VALUES (1)";
    assert_is_retried(&shop().with_limited_account(), &[Write, Sql(temporary), Fail]);
}

#[test]
fn a_write_that_gtid_consistency_refuses_names_run_which_stores_it() {
    if !is_mysql() {
        return skip("MySQL");
    }
    let server = start(&["--log-bin=log", "--server-id=1", "--gtid-mode=ON", "--enforce-gtid-consistency=ON"]);
    let shop = Shop::at(server.tcp_url());
    for mut host in shop.hosts() {
        host.settings = "SET lc_messages = de_DE";
        for job in [job("refused").once_for(1), job("without_ledger")] {
            let notes = shop.rows("notes");
            let error = host.run(&job, &[Write, Sql(WRITE_NOTE)]).unwrap().unwrap_err().to_string();
            assert!(error.contains("call `run`") && error.contains(job.name().as_str()), "{error}");
            assert_short(&error);
            if job.name().as_str().contains("refused") {
                assert_matches!(shop.status(&job).state, JobState::Failed { error: stored, .. } if stored == error);
            }
            assert_eq!(host.run_without_transaction(&job, WRITE_NOTE).unwrap(), RAN);
            assert_eq!((shop.rows("notes") - notes, shop.invoices(&job)), (1, 0));
        }
    }
}
