//! Infers the pool and the driver of a connection from the name of its type.
//!
//! Diesel's traits expose neither the pool nor the driver, and we can't refer to the concrete types without linking
//! their client libraries. Rust does not guarantee the format of type names, but an unrecognised name only makes
//! recovery from an error slower.

use std::any::type_name;

use super::connection::AnyConnection;

const POOLS: [&str; 4] = ["r2d2", "bb8", "deadpool", "mobc"];
/// The crates whose pools, managers and connections discard a connection that is marked as broken.
const CRATES_THAT_CLOSE_BROKEN: [&str; 7] =
    ["r2d2", "bb8", "deadpool", "mobc", "diesel", "diesel_async", "diesel_named_lock"];

/// What happens to a connection after it is marked as broken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pooling {
    /// The name of the connection's type contains no known pool, so the application may keep using the connection.
    Plain,
    /// The pool closes the connection.
    ClosesBroken,
    /// The pool may hand the connection out again, as long as its session responds.
    MayReuseBroken,
}

impl Pooling {
    pub(crate) fn of<C>() -> Self {
        if !crates::<C>().any(|name| POOLS.contains(&name)) {
            Self::Plain
        } else if crates::<C>().all(|name| CRATES_THAT_CLOSE_BROKEN.contains(&name)) {
            Self::ClosesBroken
        } else {
            Self::MayReuseBroken
        }
    }
}

/// Returns whether a blocking connection is an `AsyncConnectionWrapper`, or contains one.
///
/// Each section calls this function, and splitting the name as [`crates`] does would be much slower than a search.
pub(super) fn wraps_async<C: AnyConnection>() -> bool {
    type_name::<C::Row<'_, '_>>().contains("diesel_async::")
}

/// Returns the names of the crates that define `T` and its type parameters.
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
        assert_eq!(Pooling::of::<Pooled>(), Pooling::ClosesBroken);
        assert_eq!(Pooling::of::<bb8::PooledConnection<'_, AsyncMysqlConnection>>(), Pooling::ClosesBroken);
        assert_eq!(Pooling::of::<&mut deadpool::Object<AsyncMysqlConnection>>(), Pooling::ClosesBroken);
        assert_eq!(Pooling::of::<mobc::PooledConnection<AsyncMysqlConnection>>(), Pooling::ClosesBroken);
        assert_eq!(Pooling::of::<std::sync::Mutex<Pooled>>(), Pooling::MayReuseBroken, "a type of another crate");
        assert!(wraps_async::<Wrapper>() && !wraps_async::<Pooled>());
    }
}
