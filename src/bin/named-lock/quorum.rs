//! The subcommand `quorum`, which shows who holds a lock on each node of a quorum.

use std::hash::{BuildHasher, Hasher, RandomState};

use diesel_async::AsyncMysqlConnection;
use diesel_named_lock::{
    LockName, NamedLockError,
    nonblocking::{NamedLock, operator},
};

use crate::{
    exit_status,
    failure::Failure,
    options::QuorumOptions,
    output::{print, print_line},
    server::Address,
    table::table,
};

/// The state of the lock on one node.
enum NodeLock {
    HeldBy(String),
    Free,
    /// The node could not be queried. Contains the error message.
    Unknown(String),
}

pub async fn quorum(options: &QuorumOptions) -> Result<u8, Failure> {
    let nodes = options.nodes()?;
    let queries: Vec<_> =
        nodes.iter().map(|node| tokio::spawn(query_node(options.name.clone(), node.address.clone()))).collect();
    let (mut states, mut conns) = (Vec::new(), Vec::new());
    for (node, query) in nodes.iter().zip(queries) {
        let (conn, state) = query.await.unwrap_or_else(|error| (None, NodeLock::Unknown(error.to_string())));
        states.push(state);
        conns.extend(conn.map(|conn| (&*node.name, conn)));
    }
    refuse_same_server(conns).await?;
    let rows = nodes.iter().zip(&states).map(|(node, state)| {
        let text = match state {
            NodeLock::HeldBy(holder) => format!("held by {holder}"),
            NodeLock::Free => "free".to_owned(),
            NodeLock::Unknown(why) => why.clone(),
        };
        [node.name.clone(), node.address.display_name.clone(), text]
    });
    print(table(["NODE", "SERVER", "LOCK"], &rows.collect::<Vec<_>>()))?;
    report_majority(options, &states)
}

/// Returns the state of the lock on one node, and also the connection if the query succeeded.
async fn query_node(name: LockName, address: Address) -> (Option<AsyncMysqlConnection>, NodeLock) {
    let mut conn = match address.connect().await {
        Ok(conn) => conn,
        Err(failure) => return (None, NodeLock::Unknown(failure.text)),
    };
    match operator::holder(&mut conn, &name).await {
        Ok(Some(holder)) => (Some(conn), NodeLock::HeldBy(holder.to_string())),
        Ok(None) => (Some(conn), NodeLock::Free),
        Err(error) => (None, NodeLock::Unknown(error.to_string())),
    }
}

/// Fails if two nodes are the same server under different addresses, because that server would count twice towards the
/// majority.
///
/// To detect this, one connection acquires a test lock, and the remaining connections check whether they see the test
/// lock. Errors are ignored, because each of these nodes has already reported who holds the user's lock.
async fn refuse_same_server(mut conns: Vec<(&str, AsyncMysqlConnection)>) -> Result<(), Failure> {
    // The random nonce keeps the names of the test locks distinct from those of other `named-lock` processes.
    let nonce = RandomState::new().build_hasher().finish();
    while let Some((last, mut conn)) = conns.pop() {
        let name = LockName::hashed(&format!("named-lock:quorum:{nonce}:{last}"));
        let lock = NamedLock::new(&name)?.allow_read_only();
        let same = lock.try_run(&mut conn, async |_| {
            for (node, other) in &mut conns {
                if let Ok(Some(_)) = operator::holder(other, &name).await {
                    return Ok(Some(*node));
                }
            }
            Ok::<_, NamedLockError>(None)
        });
        if let Ok(Some(Some(node))) = same.await {
            return Err(Failure::usage(format!("nodes `{node}` and `{last}` are one server: give each node its own")));
        }
    }
    Ok(())
}

/// Prints whether the lock is held on a majority of the nodes, and returns the exit status. Fails if too few nodes have
/// responded to decide that.
fn report_majority(options: &QuorumOptions, states: &[NodeLock]) -> Result<u8, Failure> {
    let (all, majority) = (states.len(), states.len() / 2 + 1);
    let held = states.iter().filter(|state| matches!(state, NodeLock::HeldBy(_))).count();
    let free = states.iter().filter(|state| matches!(state, NodeLock::Free)).count();
    let name = &options.name;
    if held >= majority {
        print_line(&format!("`{name}` is held on {held} of {all} nodes, a majority"))?;
        return Ok(exit_status::OK);
    }
    // The lock is free on so many nodes that it can't be held on a majority, even if we count every node that did not
    // respond.
    if all - free < majority {
        print_line(&match held {
            0 if free >= majority => format!("`{name}` is free"),
            0 => format!("`{name}` is free on {free} of {all} nodes, so no majority holds it"),
            _ => format!(
                "`{name}` is held on {held} of {all} nodes, no majority; a section may wait until it is free there"
            ),
        })?;
        return Ok(exit_status::NEGATIVE_RESULT);
    }
    let text = format!("`{name}`: too few nodes have responded to tell whether a majority of {all} holds it");
    Err(Failure::unavailable(text))
}
