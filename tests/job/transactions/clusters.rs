//! Tests `run_transaction` on clusters and behind MySQL Router.

use std::assert_matches;

use diesel::connection::SimpleConnection;
use diesel_named_lock::job::JobError;
use testkit::{
    aborts::has_galera,
    clusters::galera::shared_node,
    common::{is_mysql, server, skip, skip_without},
    real_proxy::RealProxy,
};

use super::{
    early_commits::{assert_each_kind_of_run_is_judged_correctly, assert_is_retried},
    host::{
        Shop,
        Step::{Meanwhile, Sql, Write},
    },
    other_engines::{WRITE_NOTE, assert_note_is_not_repeated},
};
use crate::database::job;

#[test]
fn each_kind_of_run_is_judged_correctly_on_galera() {
    if has_galera() {
        assert_each_kind_of_run_is_judged_correctly(&Shop::at(shared_node().tcp_url()));
    }
}

#[test]
fn a_run_that_galera_aborts_after_its_last_statement_is_retried_unless_it_has_committed() {
    if !has_galera() {
        return;
    }
    let shop = Shop::at(shared_node().tcp_url());
    let abort = || shop.connect().batch_execute("ALTER TABLE invoices COMMENT 'altered'").unwrap();
    assert_is_retried(&shop, &[Write, Meanwhile(&abort)]);
    for host in shop.hosts() {
        let job = job("aborted").once_for(1);
        let outcome = host.run(&job, &[Write, Sql("COMMIT"), Write, Meanwhile(&abort)]);
        assert_matches!(outcome, Some(Err(JobError::CommittedEarly { .. })));
        assert_eq!(shop.invoices(&job), 1);
    }
}

#[test]
fn a_write_to_aria_is_not_repeated_after_galera_has_refused_the_commit() {
    if !has_galera() {
        return;
    }
    let shop = Shop::at(shared_node().tcp_url());
    shop.connect().batch_execute("ALTER TABLE notes ENGINE = Aria").unwrap();
    assert_note_is_not_repeated(&shop, &[Write, Sql(WRITE_NOTE)]);
}

#[test]
fn each_kind_of_run_is_judged_correctly_behind_mysql_router() {
    if !is_mysql() {
        return skip("MySQL");
    }
    let sharing =
        ("connection_sharing=1\nconnection_sharing_delay=0", "[connection_pool]\nmax_idle_server_connections=8\n");
    for (routing, others) in [("", ""), sharing] {
        let Some(router) = RealProxy::router(server(), routing, others) else { return skip_without("MySQL Router") };
        let direct = Shop::at(server().tcp_url());
        assert_each_kind_of_run_is_judged_correctly(&direct.through(&router.url()));
    }
}

/// These tests start a group, so CI skips this module (see `release_tests` in `tests/suites.sh`).
mod special_servers {
    use diesel::prelude::*;
    use testkit::{
        backend::DbConnection,
        clusters::group::{Mode, start_group},
        common::{number, wait_until},
    };

    use super::*;

    #[test]
    fn each_kind_of_run_is_judged_correctly_in_a_group_even_if_a_savepoint_hides_an_abort() {
        if !is_mysql() {
            return skip("MySQL");
        }
        let [one, other] = start_group(Mode::MultiPrimary);
        let shop = Shop::at(one.tcp_url());
        assert_each_kind_of_run_is_judged_correctly(&shop);

        let on_other = || DbConnection::establish(&shop.url_through(other.tcp_url())).unwrap();
        let read = |conn: &mut DbConnection| number(conn, "SELECT MAX(n) + 0 AS number FROM carts");
        shop.connect().batch_execute("INSERT INTO carts VALUES (1, 0)").unwrap();
        wait_until("the row to arrive", || read(&mut on_other()) == Some(0));
        let abort = || {
            on_other().batch_execute("UPDATE carts SET n = n + 1").unwrap();
            wait_until("the write to be applied", || read(&mut shop.connect()) == read(&mut on_other()));
        };
        assert_is_retried(
            &shop,
            &[Write, Sql("UPDATE carts SET n = -1"), Meanwhile(&abort), Sql("SAVEPOINT own"), Write],
        );
    }
}
