//! Tests hand-offs whose confirmation query is interrupted as if by `KILL QUERY`.

use diesel::r2d2::Pool;
use diesel_named_lock::pool::NamedLockPool;
use testkit::{common::*, interrupting::InterruptingProxy};

use crate::fixture::*;

#[test]
fn a_hand_off_succeeds_if_its_query_is_interrupted_repeatedly() {
    for times in [1, 2, 4, 5, 9] {
        let (proxy, name) = (InterruptingProxy::to(server().tcp_url()), lock_name("interrupted"));
        let pool = Pool::builder().max_size(2).connection_timeout(AMPLE_TIME).build(Manager::new(proxy.url())).unwrap();
        let locks = NamedLockPool::builder(pool).max_hand_offs(1000).max_hand_off_time(AMPLE_TIME * 10).build();
        let first = |conn: &mut Conn| {
            let own = id(conn);
            proxy.interrupt(times, "");
            own
        };
        let (first, others) = run_queued(&locks, &name, 1, first, |conn, _| id(conn));
        let first = first.unwrap_or_else(|error| panic!("interrupted {times} times: {error}"));
        assert_eq!(others[0].as_ref().ok(), Some(&first), "interrupted {times} times: {others:?}");
        assert_eq!(proxy.interrupted(), times);
        assert!(is_alive(first), "interrupted {times} times");
        assert_free(name.as_str());
    }
}

#[test]
fn group_confirmation_succeeds_if_its_query_is_interrupted_repeatedly() {
    for times in [1, 4, 9] {
        let (proxy, name) = (InterruptingProxy::to(server().tcp_url()), lock_name("interrupted_group"));
        let pool = Pool::builder().max_size(2).connection_timeout(AMPLE_TIME).build(Manager::new(proxy.url())).unwrap();
        let builder = NamedLockPool::builder(pool).max_hand_offs(1000).max_hand_off_time(AMPLE_TIME * 10);
        let other = |conn: &mut Conn, number| {
            let own = id(conn);
            if number == 0 {
                proxy.interrupt(times, "IS_USED_LOCK");
            }
            own
        };
        let (first, others) = run_queued(&builder.group_confirmation().build(), &name, 4, id, other);
        let first = first.unwrap_or_else(|error| panic!("interrupted {times} times: {error}"));
        for other in others {
            assert_eq!(other.unwrap_or_else(|error| panic!("interrupted {times} times: {error}")), first);
        }
        assert_eq!(proxy.interrupted(), times);
        assert_free(name.as_str());
    }
}
