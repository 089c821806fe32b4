//! Gives a section uniform access to its connection, and to the value that the section passes to the closure.

use std::ops::DerefMut;

/// Access to a connection that is borrowed, owned, or contained in a value of the application.
pub(crate) trait Access {
    /// The connection.
    type Target;
    /// The type that the closure receives, which is either the connection or the value that contains it.
    type Outer: ?Sized;

    /// Returns the connection. This method may call the application's code, and so may panic.
    fn connection(&mut self) -> &mut Self::Target;

    fn outer(&mut self) -> &mut Self::Outer;
}

impl<P: DerefMut<Target: Sized>> Access for P {
    type Target = P::Target;
    type Outer = P::Target;

    fn connection(&mut self) -> &mut P::Target {
        self
    }

    fn outer(&mut self) -> &mut P::Target {
        self
    }
}

/// Access to a connection inside the value that the application passes to `run_within`.
pub(crate) struct Within<'a, O: ?Sized, G> {
    pub(crate) outer: &'a mut O,
    pub(crate) to_connection: G,
}

impl<O: ?Sized, C, G: FnMut(&mut O) -> &mut C> Access for Within<'_, O, G> {
    type Target = C;
    type Outer = O;

    fn connection(&mut self) -> &mut C {
        (self.to_connection)(self.outer)
    }

    fn outer(&mut self) -> &mut O {
        self.outer
    }
}

/// A mutable borrow of an outer section's [`Access`], for use by an inner section.
pub(crate) struct Reborrowed<'a, P>(pub(crate) &'a mut P);

impl<P: Access> Access for Reborrowed<'_, P> {
    type Target = P::Target;
    type Outer = P::Outer;

    fn connection(&mut self) -> &mut P::Target {
        self.0.connection()
    }

    fn outer(&mut self) -> &mut P::Outer {
        self.0.outer()
    }
}
