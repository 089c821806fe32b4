//! `init`.

use testkit::{database::database, formats::*};

use crate::stage;

#[test]
fn it_prints_the_tables_that_are_asked_for_or_all() {
    for (options, fence, jobs) in [
        (&[][..], true, true),
        (&["--fence"], true, false),
        (&["--jobs"], false, true),
        (&["--jobs", "--fence"], true, true),
    ] {
        let database = database();
        stage::init(&database, options);
        let has = ["named_lock_fences", "named_lock_ledger"].map(|table| database.has_table(table));
        assert_eq!(has, [fence, jobs], "{options:?}");
    }
}

#[test]
fn its_sql_upgrades_the_old_format_that_doctor_reports() {
    for release in RELEASES {
        let database = database_of(release);
        let is_reported = || stage::finish(stage::tool_at(&database.url, &["doctor"])).stdout.contains("old format");
        let before = stored_rows(&database);
        assert_eq!(is_reported(), release == FIRST_RELEASE);
        for _ in 0..2 {
            stage::init(&database, &[]);
            assert!(!is_reported());
            assert_eq!(stored_rows(&database), before);
        }
    }
}
