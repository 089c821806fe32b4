//! Tests `run_transaction` while another session sends `FLUSH STATUS`, which on MySQL resets the counters of all
//! sessions. It would disturb other tests, so this test has its own server.

use diesel::connection::SimpleConnection;
use testkit::clusters::start;

use super::{
    early_commits::{DUPLICATE_KEY, assert_is_given_up, assert_is_retried, assert_succeeds},
    host::{
        Shop,
        Step::{Fail, Ignore, Meanwhile, Sql, Write},
    },
};
use crate::database::job;

#[test]
fn a_reset_neither_gives_up_plain_sql_nor_hides_a_lost_write() {
    let server = start(&[]);
    let shop = Shop::at(server.tcp_url());
    let reset = Meanwhile(&|| shop.connect().batch_execute("FLUSH STATUS").unwrap());
    assert!(!assert_succeeds(&shop, &[Write, Ignore(DUPLICATE_KEY), reset, Write]));
    for mut host in shop.hosts() {
        host.settings = "BEGIN; COMMIT";
        let job = job("used").once_for(1);
        host.run(&job, &[Write, reset, Fail]).unwrap().unwrap_err();
        assert!(!shop.status(&job).given_up, "an earlier commit of the session does not count");
    }
    // The closure's own savepoint raises `Com_savepoint` to its earlier value again.
    for afterwards in [Sql("DO 0"), Sql("SAVEPOINT own")] {
        assert_is_given_up(&shop, &[Write, Sql("COMMIT"), Write, Sql("ROLLBACK"), reset, afterwards]);
        assert_is_given_up(&shop, &[Sql("ROLLBACK"), Write, Sql("TRUNCATE carts"), reset, afterwards]);
        assert_is_given_up(&shop, &[Sql("ROLLBACK"), reset, Write, Sql("COMMIT"), afterwards, Fail]);
        assert_is_retried(&shop, &[Write, reset, afterwards, Fail]);
    }
}
