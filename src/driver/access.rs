//! How a section reaches its connection, and what it passes to its closure.

use std::ops::DerefMut;

/// A connection that is borrowed, owned, or inside a value of the application.
pub(crate) trait Access {
    /// The connection.
    type Target;
    /// What the closure gets: the connection, or the value around it.
    type Outer: ?Sized;

    /// This may call the application, and so may panic.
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

/// The arguments of `run_within`.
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

/// The access of an outer section, lent to an inner one.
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
