//! An `Instrumentation` hook that records what no query can find out afterwards: whether a statement has failed,
//! whether Diesel has cached a statement, and what the application's SQL may have done to a transaction.
//!
//! A connection has only one hook, and Diesel does not give an installed hook back. So our hook is not installed if the
//! application has set its own, unless the application has wrapped that in [`LockInstrumentation`].

use std::{
    any::Any,
    cell::LazyCell,
    fmt::{self, Display, Write},
    mem,
};

use diesel::connection::{DynInstrumentation, Instrumentation, InstrumentationEvent};

use super::section_history::SectionHistory;
use crate::statement::classify::{Class, classify};

/// Lets this crate watch a connection on which you have your own [`Instrumentation`], such as one that traces queries.
///
/// The crate normally installs a hook to notice failed statements and raw transactions. A connection has only one hook,
/// so [several safeguards are weaker](crate::docs::transactions#with-your-own-instrumentation) beside yours, unless you
/// wrap yours in this type. Your hook still receives every event, once and in order.
///
/// Use it with `set_instrumentation` or `set_default_instrumentation`, for blocking and async connections:
///
/// ```
/// use diesel::connection::{InstrumentationEvent, set_default_instrumentation};
/// use diesel_named_lock::LockInstrumentation;
///
/// set_default_instrumentation(|| {
///     Some(Box::new(LockInstrumentation::new(|event: InstrumentationEvent<'_>| println!("{event:?}"))))
/// })?;
/// # Ok::<_, diesel::result::Error>(())
/// ```
///
/// Install it once for each connection, outside any section. A new hook knows nothing about the session, so the next
/// section has to clear the statement cache.
pub struct LockInstrumentation {
    hook: Hook,
    inner: Option<Box<dyn Instrumentation>>,
}

impl LockInstrumentation {
    /// Wraps your own hook.
    pub fn new(inner: impl Instrumentation) -> Self {
        Self { hook: Hook::default(), inner: Some(Box::new(inner)) }
    }

    pub(super) fn alone() -> Self {
        Self { hook: Hook::default(), inner: None }
    }
}

impl Instrumentation for LockInstrumentation {
    fn on_connection_event(&mut self, event: InstrumentationEvent<'_>) {
        // Record the event first, because the application's hook may panic.
        self.hook.record(&event);
        self.inner.on_connection_event(event);
    }
}

impl fmt::Debug for LockInstrumentation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LockInstrumentation").finish_non_exhaustive()
    }
}

#[derive(Default, Clone, Copy, PartialEq)]
enum Sender {
    #[default]
    Application,
    Crate,
    TransactionManager,
}

#[derive(Default)]
pub(super) struct Hook {
    /// Whether a statement has failed since the cache was last cleared.
    pub(super) has_failed: bool,
    /// Whether Diesel has added a statement to its cache since [`start`].
    pub(super) has_cached: bool,
    /// Whether [`Driver::prepare_for_set`](super::Driver::prepare_for_set) has done its work.
    pub(super) is_ready_for_set: bool,
    pub(super) history: SectionHistory,
    is_started: bool,
    /// Whether the connection's driver can miss the error of a locking read.
    finds_locks: bool,
    next_sender: Sender,
    sender: Sender,
}

impl Hook {
    fn record(&mut self, event: &InstrumentationEvent<'_>) {
        let SectionHistory { transactions, aborts, sections, autocommit_changes, .. } = &mut self.history;
        match *event {
            InstrumentationEvent::StartQuery { query, .. } => {
                self.sender = mem::take(&mut self.next_sender);
                let is_counted = aborts.is_watched && self.sender == Sender::Application;
                let finds_locks = is_counted && self.finds_locks;
                let class = LazyCell::new(|| classify_query(&query, finds_locks));
                transactions.record_statement(self.sender != Sender::Application, || *class);
                if is_counted {
                    aborts.record_statement(*class);
                }
                if *sections > 0 && self.sender == Sender::Application && *class == Class::MaySetAutocommit {
                    *autocommit_changes += 1;
                }
            }
            InstrumentationEvent::BeginTransaction { .. } => self.next_sender = Sender::TransactionManager,
            InstrumentationEvent::CommitTransaction { depth, .. }
            | InstrumentationEvent::RollbackTransaction { depth, .. } => {
                self.next_sender = Sender::TransactionManager;
                aborts.is_watched &= depth.get() > 1;
            }
            InstrumentationEvent::FinishQuery { error: Some(error), .. } => {
                self.has_failed = true;
                transactions.record_failure(self.sender == Sender::TransactionManager);
                aborts.record_failure(error, self.sender == Sender::Application);
            }
            InstrumentationEvent::CacheQuery { .. } => self.has_cached = true,
            _ => {}
        }
    }
}

fn classify_query(query: &dyn Display, finds_locks: bool) -> Class {
    /// Classifies the first piece of text, which is the SQL, and then fails so that the bound values are not formatted.
    struct FirstPiece(Class, bool);

    impl Write for FirstPiece {
        fn write_str(&mut self, sql: &str) -> fmt::Result {
            self.0 = classify(sql, self.1);
            Err(fmt::Error)
        }
    }

    let mut piece = FirstPiece(Class::MaySetAutocommit, finds_locks);
    let _ = write!(piece, "{query}");
    piece.0
}

/// Returns whether the connection, whose current hook is `installed`, has neither our hook nor the application's.
pub(super) fn is_unset(installed: &dyn Instrumentation) -> bool {
    let type_of = |hook: &dyn Instrumentation| (hook as &dyn Any).type_id();
    type_of(installed) == type_of(&*DynInstrumentation::none())
}

/// Finds our hook, also inside the box or the option in which an application may have passed it to Diesel.
fn find_wrapper(installed: &mut dyn Instrumentation) -> Option<&mut LockInstrumentation> {
    if installed.is::<LockInstrumentation>() {
        installed.downcast_mut()
    } else if installed.is::<Box<dyn Instrumentation>>() {
        find_wrapper(&mut **installed.downcast_mut::<Box<dyn Instrumentation>>()?)
    } else {
        find_wrapper(&mut **installed.downcast_mut::<Option<Box<dyn Instrumentation>>>()?.as_mut()?)
    }
}

/// Returns `None` if our hook is not installed.
pub(super) fn find(installed: &mut dyn Instrumentation) -> Option<&mut Hook> {
    find_wrapper(installed).map(|wrapper| &mut wrapper.hook)
}

/// Returns whether the application has installed our hook, so that the crate may have used the connection before.
pub(super) fn is_applications(installed: &mut dyn Instrumentation) -> bool {
    find_wrapper(installed).is_some_and(|wrapper| wrapper.inner.is_some())
}

/// Returns whether our hook is installed, and this is the crate's first use of it.
pub(super) fn start(installed: &mut dyn Instrumentation, finds_locks: bool) -> bool {
    let Some(hook) = find(installed).filter(|hook| !hook.is_started) else { return false };
    (hook.is_started, hook.has_cached, hook.finds_locks) = (true, false, finds_locks);
    true
}

/// Announces one of this crate's statements, which leave no transaction open, so that the hook does not inspect it.
pub(super) fn announce(installed: &mut dyn Instrumentation) {
    if let Some(hook) = find(installed) {
        hook.next_sender = Sender::Crate;
    }
}

/// Returns whether a statement has failed since the cache was last cleared. Returns `None` if our hook is not
/// installed.
pub(crate) fn has_failed(installed: &mut dyn Instrumentation) -> Option<bool> {
    find(installed).map(|hook| hook.has_failed)
}

pub(super) fn reset(installed: &mut dyn Instrumentation) {
    if let Some(hook) = find(installed) {
        hook.has_failed = false;
    }
}
