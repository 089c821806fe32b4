//! Pools: threads that wait for a lock without a connection each, and connections that are clean when they return.

#[cfg(feature = "blocking")]
mod blocking;
mod events;
#[cfg(feature = "async")]
pub(crate) mod nonblocking;
pub(crate) mod protocol;

#[cfg(feature = "blocking")]
pub use self::blocking::{CleanSessions, NamedLockPool, NamedLockPoolBuilder, PooledGuard};
pub use self::events::{
    HandedOffEvent, HandleLockEvent, HeldEvent, LostEvent, NopLockEventHandler, TimedOutEvent, WaitedEvent,
};
