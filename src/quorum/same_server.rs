//! Whether two nodes are one server.

use std::{sync::Arc, time::Duration};

use diesel::r2d2::{ManageConnection, PooledConnection};

use super::node::Node;
use crate::{
    driver::{
        blocking::{Blocking, ready},
        connection::AnyConnection,
    },
    lock::NamedLock,
    name::LockName,
    section::queries::who_holds,
    statement::holder::ServerIncarnation,
};

/// Returns the names of two nodes that are one server. `runs` is what each has reported about itself.
pub(super) fn find_same_server<M>(
    nodes: &[Arc<Node<M>>],
    incarnations: &[Option<&ServerIncarnation>],
) -> Option<[String; 2]>
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection + Send + 'static,
{
    let pairs = (0..nodes.len()).flat_map(|second| (0..second).map(move |first| [first, second]));
    let mut alike = pairs.filter(|[first, second]| {
        incarnations[*first]
            .zip(incarnations[*second])
            .is_some_and(|(one, other)| one.is_still(other) && other.is_still(one))
    });
    let same = alike.find(|[first, second]| is_same_server(&nodes[*first], &nodes[*second]))?;
    Some(same.map(|node| nodes[node].name.clone()))
}

/// Returns whether a lock that is acquired by one of them is seen to be held by the other one. What servers say about
/// themselves may be the same for two of them.
fn is_same_server<M>(one: &Arc<Node<M>>, other: &Arc<Node<M>>) -> bool
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection + Send + 'static,
{
    let other = other.clone();
    let seen = one.query_with_timeout(move |conn| {
        let mut other_conn = other.pool.get_timeout(other.answer_within).ok()?;
        let name = LockName::unused("same server");
        let lock = NamedLock::new(&name).ok()?.timeout(Duration::ZERO);
        let seen = lock.section(conn, |_| {
            ready(who_holds::<Blocking, _>(&mut other_conn, &name)).is_ok_and(|holder| !holder.is_free())
        });
        Some(seen.ok()?.value)
    });
    seen.unwrap_or_default()
}
