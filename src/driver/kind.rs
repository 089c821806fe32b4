//! What the type of a connection reveals about its pool and its driver.
//!
//! Diesel's traits tell neither, and the types can't be named here without linking their client libraries. So this
//! reads the names of the types. Rust does not guarantee their format, but a name that is not recognised only makes a
//! recovery slower.

use std::any::type_name;

use super::connection::AnyConnection;

const POOLS: [&str; 4] = ["r2d2", "bb8", "deadpool", "mobc"];
/// The crates whose pools, managers and connections act on the mark. With diesel-async 0.9, mobc does not.
const CRATES_THAT_CLOSE_BROKEN: [&str; 6] = ["r2d2", "bb8", "deadpool", "diesel", "diesel_async", "diesel_named_lock"];

/// What becomes of a connection that is marked broken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pooling {
    /// No pool is visible, so the application may keep using it.
    Plain,
    /// Its pool closes it.
    HeedsMark,
    /// Its pool may hand it out again, as long as the session responds.
    MayIgnoreMark,
}

impl Pooling {
    pub(crate) fn of<C>() -> Self {
        if !crates::<C>().any(|name| POOLS.contains(&name)) {
            Self::Plain
        } else if crates::<C>().all(|name| CRATES_THAT_CLOSE_BROKEN.contains(&name)) {
            Self::HeedsMark
        } else {
            Self::MayIgnoreMark
        }
    }
}

/// Whether a blocking connection is an `AsyncConnectionWrapper`, or wraps one.
pub(super) fn wraps_async<C: AnyConnection>() -> bool {
    crates::<C::Row<'_, '_>>().any(|name| name == "diesel_async")
}

/// Returns the crates of a type and of its parameters.
fn crates<T>() -> impl Iterator<Item = &'static str> {
    type_name::<T>().split(['<', ' ']).filter_map(|path| Some(path.split_once("::")?.0))
}

#[cfg(test)]
mod tests {
    use diesel::{
        MysqlConnection,
        r2d2::{ConnectionManager, PooledConnection},
    };
    use diesel_async::{
        AsyncMysqlConnection,
        async_connection_wrapper::AsyncConnectionWrapper,
        pooled_connection::{bb8, deadpool, mobc},
    };

    use super::*;

    type Pooled = PooledConnection<ConnectionManager<MysqlConnection>>;
    type Wrapper = AsyncConnectionWrapper<AsyncMysqlConnection>;

    #[test]
    fn the_pools_and_drivers_of_diesel_are_recognised() {
        assert_eq!([Pooling::of::<MysqlConnection>(), Pooling::of::<Wrapper>()], [Pooling::Plain; 2]);
        assert_eq!(Pooling::of::<Pooled>(), Pooling::HeedsMark);
        assert_eq!(Pooling::of::<bb8::PooledConnection<'_, AsyncMysqlConnection>>(), Pooling::HeedsMark);
        assert_eq!(Pooling::of::<&mut deadpool::Object<AsyncMysqlConnection>>(), Pooling::HeedsMark);
        assert_eq!(Pooling::of::<mobc::PooledConnection<AsyncMysqlConnection>>(), Pooling::MayIgnoreMark);
        assert!(wraps_async::<Wrapper>() && !wraps_async::<Pooled>());
    }
}
