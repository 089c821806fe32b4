//! Checks the classes of the crate's private function `classify` against the server. A savepoint is the oracle, because
//! it disappears when its transaction ends.

#[path = "../../src/statement/classify.rs"]
mod classify;
#[path = "../../src/statement/tokens.rs"]
mod tokens;

use diesel::connection::SimpleConnection;
use testkit::{common::is_mysql, database::database};

use self::classify::{Class, classify};

const ROWS: [&str; 9] = [
    "SELECT @@autocommit",
    " (select 1) UNION (SELECT 2)",
    "/* trace */ -- id\n# more\nUPDATE\nt SET n = 1;\n",
    "INSERT INTO t VALUES (1); REPLACE INTO t VALUES (2); DELETE FROM t",
    "SELECT 'FOR UPDATE; COMMIT', 1 AS `lock` /* ; COMMIT */",
    "DO RELEASE_LOCK('a')",
    "SHOW TABLES",
    "SELECT n FROM t FOR UPDATE; DO 1",
    "/* nothing else */ DO 1",
];

const LOCKING_READS: [&str; 4] = [
    "SELECT n FROM t FOR UPDATE",
    "select n from t lock in share mode",
    "SELECT n FROM t /*!50000 FOR UPDATE */",
    r"SELECT n, 'it\'s' FROM t FOR UPDATE",
];

const SETTINGS: [&str; 4] =
    ["SET @n = 1", "SET completion_type = CHAIN", "SAVEPOINT own; DO 1; RELEASE SAVEPOINT own", "SET NAMES utf8mb4"];

/// Each of these ends an open transaction in a session without autocommit.
const ENDING: [&str; 6] = ["BEGIN", "COMMIT", "ROLLBACK", "TRUNCATE t", "CHECK TABLE t", "SELECT 1; COMMIT"];

/// These end a transaction too, and their text does not rule out that they set `autocommit`.
const MAY_SET_AUTOCOMMIT: [&str; 8] = [
    "CALL commits()",
    "COMMIT; CALL commits()",
    r"SELECT 'it\'s'; COMMIT",
    "/*! COMMIT */",
    "EXECUTE s",
    "SET autocommit = 1",
    "SET @n = 1, @@session.`autocommit` = 1",
    "SET @n = 1 /*!, autocommit = 1 */",
];

#[test]
fn only_sql_of_the_two_most_cautious_classes_ends_a_transaction() {
    let database = database();
    let setup = "CREATE TABLE t (n INT) ENGINE = InnoDB; CREATE PROCEDURE commits() COMMIT";
    database.connect().batch_execute(setup).unwrap();
    let ends_transaction = |sql: &str| {
        let mut conn = database.connect();
        conn.batch_execute("PREPARE s FROM 'COMMIT'; SET autocommit = 0; DELETE FROM t; SAVEPOINT oracle").unwrap();
        conn.batch_execute(sql).expect(sql);
        let has_ended = conn.batch_execute("RELEASE SAVEPOINT oracle").is_err();
        conn.batch_execute("ROLLBACK").unwrap();
        has_ended
    };
    let and_on_mariadb =
        |both: &[&'static str], sql| both.iter().copied().chain((!is_mysql()).then_some(sql)).collect();
    for (class, statements) in [
        (Class::Rows, ROWS.to_vec()),
        (Class::LockingRead, and_on_mariadb(&LOCKING_READS, "DELETE FROM t RETURNING n")),
        (Class::Setting, SETTINGS.to_vec()),
        (Class::Other, and_on_mariadb(&ENDING, "SET STATEMENT max_statement_time = 0 FOR TRUNCATE t")),
        (Class::MaySetAutocommit, and_on_mariadb(&MAY_SET_AUTOCOMMIT, "BEGIN NOT ATOMIC COMMIT; END")),
    ] {
        for sql in statements {
            assert_eq!((classify(sql, true), ends_transaction(sql)), (class, class >= Class::Other), "{sql}");
            assert_eq!(classify(sql, false), if class == Class::LockingRead { Class::Rows } else { class }, "{sql}");
        }
    }
}
