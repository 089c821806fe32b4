//! Tests the order in which waiting sections get a permit, and how their waits time out.

use std::{
    sync::{Mutex, mpsc},
    thread,
    time::{Duration, Instant},
};

use diesel::connection::{Connection, InstrumentationEvent, SimpleConnection};
use diesel_named_lock::NamedLockError;
use log::Level;

use testkit::{backend::DbConnection, common::*, hooks::before_statement, logged::logged};

use crate::fixture::*;

#[test]
fn a_section_waits_until_a_permit_is_free() {
    let name = unique_name("waits");
    let (one, two) = (hold(permits(&name, 2).permit()), hold(permits(&name, 2).permit()));
    let waiting = start_as_head(permits(&name, 2).permit().timeout(LONG), &turnstile(&name));
    assert!(!waiting.is_finished());
    two.end().unwrap();
    waiting.outcome().0.unwrap();
    one.end().unwrap();
    assert_all_free(&name, 2);
}

#[test]
fn a_permit_of_a_session_that_dies_goes_to_the_next_in_line() {
    let name = unique_name("dies");
    let holding = hold(permits(&name, 1).permit());
    let waiting = start_as_head(permits(&name, 1).permit().timeout(LONG), &turnstile(&name));
    kill(holding.id);
    waiting.outcome().0.unwrap();
    holding.end().unwrap_err();
}

#[test]
fn sections_are_served_in_the_order_in_which_they_came() {
    let (name, order) = (unique_name("fifo"), Mutex::new(Vec::new()));
    let holding = hold(permits(&name, 1).permit());
    thread::scope(|scope| {
        for number in 0..6 {
            let mut conn = connect();
            let own = id(&mut conn);
            let (name, order) = (&name, &order);
            scope.spawn(move || {
                let outcome: Outcome<()> = permits(name, 1).permit().timeout(LONG).run(&mut conn, |_| {
                    order.lock().unwrap().push(number);
                    Ok(())
                });
                outcome.unwrap();
            });
            match number {
                0 => wait_until("the first in line", || holder(&turnstile(name)) == Some(own)),
                _ => wait_until_waiting(own),
            }
        }
        holding.end().unwrap();
    });
    assert_eq!(order.into_inner().unwrap(), [0, 1, 2, 3, 4, 5]);
}

#[test]
fn when_the_first_waiter_times_out_the_next_waiter_gets_the_turnstile() {
    let name = unique_name("head_times_out");
    let holding = hold(permits(&name, 1).permit());
    for millis in [1, 80, 300, 1000] {
        let timeout = Duration::from_millis(millis);
        let mut conn = connect();
        let (head, turnstile) = (id(&mut conn), turnstile(&name));
        let (queued, next) = mpsc::channel();
        // The hook runs on the first waiter's thread, so the first waiter can't time out until the hook has queued a
        // second waiter.
        conn.set_instrumentation({
            let (turnstile, mut permit) = (turnstile.clone(), Some(permits(&name, 1).permit().timeout(LONG)));
            move |event: InstrumentationEvent<'_>| {
                if matches!(event, InstrumentationEvent::FinishQuery { .. })
                    && let Some(permit) = permit.take_if(|_| holder(&turnstile) == Some(head))
                {
                    let next = start(permit);
                    wait_until_waiting(next.id);
                    queued.send(next).unwrap();
                }
            }
        });
        let start = Instant::now();
        let outcome: Outcome<()> = permits(&name, 1).permit().timeout(timeout).run(&mut conn, |_| Ok(()));
        let took = start.elapsed();
        match outcome {
            Err(NamedLockError::Timeout { name: awaited, holder, waited, .. }) => {
                assert_eq!(awaited.as_str(), slot(&name, 1));
                assert_eq!(holder.map(|holder| holder.connection_id.get()), Some(holding.id));
                assert!(waited >= timeout && took >= timeout, "{waited:?} of {timeout:?}");
            }
            other => panic!("{other:?}"),
        }
        let next = next.try_recv().expect("a section that waited behind the first in line");
        assert_ne!(holder(&turnstile), Some(head), "a section that has timed out has left the line");
        wait_until("the next one to be first in line", || holder(&turnstile) == Some(next.id));
        kill(next.id);
        next.outcome().0.unwrap_err();
        assert_free_soon(&turnstile);
    }
    holding.end().unwrap();
    assert_all_free(&name, 1);
}

#[test]
fn a_timeout_behind_the_first_waiter_names_the_turnstile_and_its_holder() {
    let name = unique_name("behind_head");
    let holding = hold(permits(&name, 1).permit());
    let head = start_as_head(permits(&name, 1).permit().timeout(LONG), &turnstile(&name));
    for millis in [0, 80, 1000] {
        let permit = permits(&name, 1).permit().timeout(Duration::from_millis(millis));
        match permit.run(&mut connect(), |_| Outcome::Ok(())) {
            Err(NamedLockError::Timeout { name: awaited, holder, .. }) => {
                assert_eq!(awaited.as_str(), turnstile(&name));
                assert_eq!(holder.map(|holder| holder.connection_id.get()), Some(head.id));
            }
            other => panic!("{other:?}"),
        }
    }
    holding.end().unwrap();
    head.outcome().0.unwrap();
}

#[test]
fn try_run_returns_none_only_while_no_permit_is_free() {
    let (mut conn, name) = (connect(), unique_name("no_wait"));
    let permit = permits(&name, 1).permit();
    assert_eq!(permit.try_run(&mut conn, |_| Outcome::Ok(7)).unwrap(), Some(7));
    let holding = hold(permit.clone());
    assert_eq!(permit.try_run(&mut conn, |_| Outcome::Ok(7)).unwrap(), None);
    assert_free(&turnstile(&name));
    holding.end().unwrap();
    assert_eq!(permit.try_run(&mut conn, |_| Outcome::Ok(7)).unwrap(), Some(7));
}

/// This test needs MySQL, whose `max_execution_time` applies only to `SELECT`. MariaDB has no such limit, and its
/// `max_statement_time` interrupts every wait.
#[test]
fn max_execution_time_does_not_shorten_a_wait_on_mysql() {
    if !is_mysql() {
        return skip("MySQL");
    }
    let name = unique_name("limited");
    let (holding, mut conn) = (hold(permits(&name, 1).permit()), connect());
    // Keep the permit held until the 15th poll. By then, each poll sleeps for much longer than the limit of 1 ms.
    conn.set_instrumentation(before_statement(15, "SLEEP(", move || holding.end().unwrap()));
    conn.batch_execute("SET max_execution_time = 1").unwrap();
    // The closure removes the time limit, which would otherwise also apply to the release.
    let lift = |conn: &mut DbConnection| conn.batch_execute("SET max_execution_time = 0");
    permits(&name, 1).permit().timeout(LONG).run(&mut conn, lift).unwrap();
}

/// If two programs configure different numbers of permits for one name, the larger number determines how many sections
/// can run at once.
#[test]
fn a_holder_beyond_the_configured_number_of_permits_is_logged_as_a_warning() {
    let name = unique_name("numbers");
    let held: Vec<_> = (0..3).map(|_| hold(permits(&name, 3).permit())).collect();
    let entries = logged(|| {
        let outcome = permits(&name, 2).permit().try_run(&mut connect(), |_| Outcome::Ok(()));
        assert_eq!(outcome.unwrap(), None);
    });
    let warning = format!("`{}` is held by connection {}, although there are 2 permits", slot(&name, 3), held[2].id);
    let is_the_warning = |text: &str| text.starts_with(&warning);
    assert!(entries.iter().any(|entry| entry.level == Level::Warn && is_the_warning(&entry.text)), "{entries:?}");
    for holding in held {
        holding.end().unwrap();
    }
}
