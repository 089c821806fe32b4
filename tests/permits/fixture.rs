//! Helpers that run sections on other threads, to hold permits or to wait for them.

use std::{
    sync::mpsc::{Sender, channel},
    thread::{self, JoinHandle},
    time::Duration,
};

use diesel_named_lock::{NamedLock, NamedLockError, permits::Permits};

use testkit::{backend::DbConnection, common::*};

pub type Outcome<T> = Result<T, NamedLockError>;

pub fn permits(name: &str, count: u32) -> Permits {
    Permits::new(name, count).unwrap()
}

/// Returns the name of a slot, which is the named lock on the server that represents one permit.
pub fn slot(name: &str, slot: u32) -> String {
    format!("{name}:permit#{slot}")
}

/// Returns the name of the turnstile, which is the named lock that a section must hold while it tries the slots.
pub fn turnstile(name: &str) -> String {
    format!("{name}:permit#wait")
}

/// A section that holds its lock on another thread until [`Holding::end`] is called.
pub struct Holding {
    pub id: u64,
    end: Sender<()>,
    thread: JoinHandle<Outcome<()>>,
}

impl Holding {
    /// Ends the section and returns its outcome.
    pub fn end(self) -> Outcome<()> {
        let _ = self.end.send(());
        self.thread.join().unwrap()
    }
}

/// Starts a section on another thread, and returns once that section holds `lock`.
pub fn hold(lock: NamedLock) -> Holding {
    let mut conn = connect();
    let id = id(&mut conn);
    let (holding, end) = spawn_holder(lock, conn);
    holding.recv().expect("the lock");
    let (end, thread) = end;
    Holding { id, end, thread }
}

type HolderHandle = (Sender<()>, JoinHandle<Outcome<()>>);

fn spawn_holder(lock: NamedLock, mut conn: DbConnection) -> (std::sync::mpsc::Receiver<()>, HolderHandle) {
    let ((held, holding), (end, ended)) = (channel(), channel::<()>());
    let thread = thread::spawn(move || {
        lock.run(&mut conn, |_| {
            held.send(()).unwrap();
            let _ = ended.recv();
            Ok(())
        })
    });
    (holding, (end, thread))
}

/// A section on another thread that may still be waiting for its lock.
pub struct Waiting {
    pub id: u64,
    thread: JoinHandle<(Outcome<()>, DbConnection)>,
}

impl Waiting {
    pub fn outcome(self) -> (Outcome<()>, DbConnection) {
        self.thread.join().unwrap()
    }

    pub fn is_finished(&self) -> bool {
        self.thread.is_finished()
    }
}

/// Starts a section with an empty closure on another thread, and returns without waiting for it.
pub fn start(lock: NamedLock) -> Waiting {
    let mut conn = connect();
    let id = id(&mut conn);
    let thread = thread::spawn(move || (lock.run(&mut conn, |_| Ok(())), conn));
    Waiting { id, thread }
}

/// Starts a section on another thread, and returns once it is the first waiter, which is the one that holds
/// `turnstile`.
pub fn start_as_head(lock: NamedLock, turnstile: &str) -> Waiting {
    let waiting = start(lock);
    wait_until("the turnstile to be held", || holder(turnstile) == Some(waiting.id));
    waiting
}

#[track_caller]
pub fn assert_all_free(name: &str, count: u32) {
    assert_free(&turnstile(name));
    (1..=count).for_each(|number| assert_free(&slot(name, number)));
}

pub const LONG: Duration = Duration::from_mins(1);
