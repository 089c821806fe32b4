//! Gives a connection up if the future that uses it is dropped.

use std::{
    ops::DerefMut,
    panic::{AssertUnwindSafe, catch_unwind},
    time::Duration,
};

use tokio::{runtime::Handle, time::sleep};

use super::owned_connection::OwnedConnection;
use crate::{
    driver::{
        nonblocking::close,
        status::nonblocking::{self as status, NamedLockConnection},
    },
    owned::Owned,
    section::{hold::Hold, log_line},
};

/// A server checks once a second whether the client of a waiting session is still there.
const LINGER: Duration = Duration::from_millis(1200);

/// Whether the connection is owned or borrowed, and how it is given up.
pub(super) trait Connection: DerefMut<Target: NamedLockConnection + Sized> + Send {
    /// With `lingers`, an owned connection keeps its place in its pool until the server has noticed that it is closed.
    fn give_up(self, lingers: bool);
}

/// The caller has the connection, and may keep it.
impl<C: NamedLockConnection> Connection for &mut C {
    fn give_up(self, _: bool) {
        mark_and_close(self);
    }
}

impl<C: OwnedConnection> Connection for Owned<C> {
    fn give_up(mut self, lingers: bool) {
        mark_and_close(&mut self.0);
        // Outside a runtime, some pools panic when a connection is dropped.
        let conn = scopeguard::guard(self.0, |conn| drop(catch_unwind(AssertUnwindSafe(|| conn.close()))));
        if lingers && let Ok(runtime) = Handle::try_current() {
            runtime.spawn(async move {
                sleep(LINGER).await;
                drop(conn);
            });
        }
    }
}

/// The server notices that the connection is closed: after the statement that runs or, if that waits for a lock, within a second. If the
/// connection can't be closed, the server is asked to kill the session after the statement that runs.
fn mark_and_close<C: NamedLockConnection>(conn: &mut C) {
    status::mark_broken(conn);
    if catch_unwind(AssertUnwindSafe(|| close(conn))).is_err() {
        // A hook of the application has panicked.
        let silently = || {
            status::silence(conn);
            close(conn);
        };
        let _ = catch_unwind(AssertUnwindSafe(silently));
    }
}

/// A connection in the middle of a section. If this value is dropped, the session is given up: no answer can be awaited, and an outstanding
/// answer would be taken for the answer to the next statement.
pub(super) struct Armed<P: Connection> {
    /// `None` once it is disarmed.
    conn: Option<P>,
    hold: Hold,
    /// The runtime that it was armed in.
    runtime: Option<Handle>,
    lingers: bool,
}

impl<P: Connection> Armed<P> {
    pub(super) fn new(conn: P, hold: Hold) -> Self {
        Self { conn: Some(conn), hold, runtime: Handle::try_current().ok(), lingers: false }
    }

    /// If this is dropped during a wait, its pool must not open another session while the server still has this one.
    pub(super) fn lingering(mut self) -> Self {
        self.lingers = true;
        self
    }

    pub(super) fn parts(&mut self) -> (&mut P::Target, &mut Hold) {
        (&mut **self.conn.as_mut().expect(ARMED), &mut self.hold)
    }

    pub(super) fn conn(&self) -> &P::Target {
        self.conn.as_ref().expect(ARMED)
    }

    pub(super) fn hold(&self) -> &Hold {
        &self.hold
    }

    /// Disarms it: nothing is in flight any more.
    pub(super) fn disarm(mut self) -> P {
        self.conn.take().expect(ARMED)
    }
}

const ARMED: &str = "armed until it is disarmed, which consumes it";

impl<P: Connection> Drop for Armed<P> {
    fn drop(&mut self) {
        if let Some(conn) = self.conn.take() {
            // The pool may have to replace it.
            let _entered = self.runtime.as_ref().map(Handle::enter);
            conn.give_up(self.lingers && self.hold.may_be_waiting());
            log_line::dropped(&self.hold);
        }
    }
}
