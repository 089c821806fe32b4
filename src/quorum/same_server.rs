//! Detects two nodes that connect to the same server by mistake.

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

/// Returns the names of two nodes that connect to the same server, if there are any. `incarnations` has the identity
/// that each node's server reported, or `None` for a node that is not connected.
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
            .is_some_and(|(one, other)| one.is_same_as(other) && other.is_same_as(one))
    });
    let same = alike.find(|[first, second]| is_same_server(&nodes[*first], &nodes[*second]))?;
    Some(same.map(|node| nodes[node].name.clone()))
}

/// Tests whether two nodes are the same server. Acquires an unused lock on the node `one`, and returns whether the node
/// `other` sees that lock as held. This test is needed because two different servers can report the same identity.
fn is_same_server<M>(one: &Arc<Node<M>>, other: &Arc<Node<M>>) -> bool
where
    M: ManageConnection,
    PooledConnection<M>: AnyConnection + Send + 'static,
{
    let other = other.clone();
    let seen = one.query_with_timeout(move |conn| {
        let mut other_conn = other.pool.get_timeout(other.answer_within).ok()?;
        let name = LockName::unused("same server");
        let lock = NamedLock::new(&name).ok()?.timeout(Duration::ZERO).allow_read_only();
        let seen = lock.section(conn, |_| {
            ready(who_holds::<Blocking, _>(&mut other_conn, &name)).is_ok_and(|holder| !holder.is_free())
        });
        Some(seen.ok()?.value)
    });
    seen.unwrap_or_default()
}
