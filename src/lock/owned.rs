//! A wrapper for a connection that a section owns instead of borrowing.

use std::ops::{Deref, DerefMut};

/// A wrapper for a connection that a section owns. The wrapper dereferences to the connection like `&mut C` does, so
/// the same code can work with owned and borrowed connections.
pub(crate) struct Owned<C>(pub(crate) C);

impl<C> Deref for Owned<C> {
    type Target = C;

    fn deref(&self) -> &C {
        &self.0
    }
}

impl<C> DerefMut for Owned<C> {
    fn deref_mut(&mut self) -> &mut C {
        &mut self.0
    }
}
