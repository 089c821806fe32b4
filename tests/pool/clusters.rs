//! Tests that the crate can end its own session on a Group Replication member that holds back transactions. With the
//! consistency level `BEFORE`, a member that lags holds back a `ROLLBACK` too, but not a `KILL`.

/// Each test starts its own group, so CI skips this module (see `release_tests` in `tests/suites.sh`).
mod special_servers {
    use std::thread;

    use diesel::{connection::SimpleConnection, r2d2::Pool};
    use diesel_named_lock::pool::NamedLockPool;
    use test_server::{Product, Server};
    use testkit::{
        clusters::{
            connect_to,
            group::{Mode, start_group},
            process_list,
        },
        common::{AMPLE_TIME, Manager, id, number, panic_on_purpose, skip, unique_name, wait_until},
    };

    use crate::fixture::Outcome;

    /// Runs `test` on a member that holds back transactions. As the control, asserts that the member holds back a
    /// `ROLLBACK` of Diesel alone from before `test` begins until the member has caught up.
    fn on_a_lagging_member(test: impl FnOnce(&Server)) {
        if Product::wanted().is_mariadb() {
            return skip("MySQL");
        }
        // Both members are primaries, because a section refuses a read-only secondary.
        let [primary, member] = start_group(Mode::MultiPrimary);
        // These connections keep the default consistency level, with which a member that lags holds nothing back.
        let [mut writer, mut blocker, mut observer] = [&primary, &member, &member].map(connect_to);
        // The member can't apply the other primary's next transaction while its tables are locked.
        blocker.batch_execute("FLUSH TABLES WITH READ LOCK").unwrap();
        writer.batch_execute("CREATE TABLE test.unapplied (n INT PRIMARY KEY)").unwrap();
        observer.batch_execute("SET GLOBAL group_replication_consistency = 'BEFORE'").unwrap();

        let mut by_hand = connect_to(&member);
        let is_held_back = format!(
            "SELECT COUNT(*) AS number FROM {} WHERE ID = {} AND STATE LIKE 'Executing hook on transaction begin%'",
            process_list(),
            id(&mut by_hand)
        );
        let rollback = thread::spawn(move || by_hand.batch_execute("ROLLBACK"));
        wait_until("the `ROLLBACK` to be held back", || number(&mut observer, &is_held_back) == Some(1));

        test(&member);

        assert!(!rollback.is_finished(), "the member has stopped holding back the `ROLLBACK`");
        blocker.batch_execute("UNLOCK TABLES").unwrap();
        rollback.join().unwrap().unwrap();
    }

    #[test]
    fn on_a_lagging_member_a_panic_reaches_the_caller_and_the_next_caller_gets_the_lock() {
        on_a_lagging_member(|member| {
            let pool = Pool::builder().max_size(1).build(Manager::new(member.url())).unwrap();
            let (locks, name) = (NamedLockPool::new(pool), unique_name("lagging"));
            // The thread is not scoped, so that the test fails instead of hanging if the section never ends.
            let section = thread::spawn({
                let (locks, name) = (locks.clone(), name.clone());
                move || locks.with_named_lock(&*name, AMPLE_TIME, |_| -> Outcome<()> { panic_on_purpose() })
            });
            wait_until("the panic to reach the caller", || section.is_finished());
            assert_eq!(section.join().unwrap_err().downcast_ref(), Some(&"on purpose"));
            locks.with_named_lock(&*name, AMPLE_TIME, |_| Outcome::Ok(())).unwrap();
        });
    }

    #[cfg(feature = "async")]
    #[test]
    fn on_a_lagging_member_an_async_section_that_is_cancelled_without_a_statement_cache_frees_its_lock() {
        use std::{future::pending, sync::OnceLock};

        use diesel::connection::CacheSize;
        use diesel_async::AsyncConnection;
        use diesel_named_lock::nonblocking::NamedLockExt;
        use testkit::{
            common::{PATIENCE, get_lock},
            nonblocking::{drop_when, polling},
        };

        on_a_lagging_member(|member| {
            tokio::runtime::Runtime::new().unwrap().block_on(async {
                let (name, has_begun) = (unique_name("lagging"), OnceLock::new());
                let mut conn = polling::connect_to(member.tcp_url()).await;
                conn.set_prepared_statement_cache_size(CacheSize::Disabled);
                let section = conn.with_named_lock(&*name, AMPLE_TIME, async |_| -> Outcome<()> {
                    has_begun.set(()).unwrap();
                    pending().await
                });
                drop_when(section, "the closure has begun", || has_begun.get().is_some()).await;
                let granted = get_lock(&mut connect_to(member), &name, PATIENCE.as_secs() as u32);
                assert_eq!(granted, Some(1), "{name} is still held");
            });
        });
    }
}
