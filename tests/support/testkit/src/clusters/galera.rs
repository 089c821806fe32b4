//! Starts and partitions MariaDB Galera clusters.

use std::{fs, os::unix::fs::symlink, path::Path, sync::LazyLock};

use diesel::{connection::SimpleConnection, prelude::*, sql_query, sql_types::Text};
use tempfile::TempDir;
use test_server::{Server, galera_library};

use super::{connect_to, reserve_port, start, stop};
use crate::{
    backend::DbConnection,
    common::{LONG_PATIENCE, connect, wait_at_most, wait_until},
};

/// Starts a cluster that has only one node, and waits until that node is ready. A node accepts connections earlier, but
/// then refuses most statements with error 1047.
pub fn first_node() -> Server {
    let node = start_node(reserve_port(), &[], None);
    let mut conn = connect_to(&node);
    wait_at_most(LONG_PATIENCE, "the node to be ready", || status(&mut conn, "wsrep_ready") == "ON");
    node
}

/// Returns a [`first_node`] that the tests of a program share. The first call starts it.
pub fn shared_node() -> &'static Server {
    static NODE: LazyLock<Server> = LazyLock::new(first_node);
    &NODE
}

/// A Galera cluster of three nodes. The first node bootstraps it.
pub struct Cluster {
    pub nodes: [Server; 3],
    _basedir: TempDir,
}

impl Cluster {
    pub fn start() -> Self {
        let (port, basedir) = (reserve_port(), basedir());
        let first = start_node(port, &[], Some(basedir.path()));
        // The nodes join one after the other, because simultaneous joins interfere with each other and take longer.
        let [second, third] = [(); 2].map(|()| start_node(reserve_port(), &[port], Some(basedir.path())));
        let cluster = Self { nodes: [first, second, third], _basedir: basedir };
        cluster.wait_for_all();
        cluster
    }

    /// Waits until every node is synced and sees a cluster of three.
    #[track_caller]
    pub fn wait_for_all(&self) {
        for conn in &mut self.nodes.each_ref().map(connect_to) {
            let state = |conn: &mut _| {
                ["wsrep_cluster_size", "wsrep_local_state_comment", "wsrep_ready"].map(|name| status(conn, name))
            };
            wait_at_most(LONG_PATIENCE, "three nodes in sync", || state(conn) == ["3", "Synced", "ON"]);
        }
    }

    /// Suspends the second and third nodes, and waits until the first node notices that it has lost the majority.
    pub fn isolate_the_first(&self) {
        let [first, others @ ..] = &self.nodes;
        others.iter().for_each(stop);
        wait_until_non_primary(first);
    }

    /// Cuts `node` off from the other two nodes, and waits until both sides have noticed. Clients can still reach every
    /// node.
    pub fn partition(&self, node: usize) {
        connect_to(&self.nodes[node]).batch_execute("SET GLOBAL wsrep_provider_options = 'gmcast.isolate=1'").unwrap();
        wait_until_non_primary(&self.nodes[node]);
        for (_, other) in self.nodes.iter().enumerate().filter(|(other, _)| *other != node) {
            let mut conn = connect_to(other);
            wait_until("two nodes to be left", || status(&mut conn, "wsrep_cluster_size") == "2");
        }
    }

    /// Ends a [partition](Self::partition), and waits until all nodes are synced.
    pub fn reconnect(&self, node: usize) {
        connect_to(&self.nodes[node]).batch_execute("SET GLOBAL wsrep_provider_options = 'gmcast.isolate=0'").unwrap();
        self.wait_for_all();
    }
}

fn wait_until_non_primary(node: &Server) {
    let mut conn = connect_to(node);
    wait_until("the majority to be lost", || status(&mut conn, "wsrep_cluster_status") == "non-Primary");
}

#[derive(QueryableByName)]
struct Status {
    #[diesel(sql_type = Text)]
    #[diesel(column_name = Value)]
    value: String,
}

fn status(conn: &mut DbConnection, variable: &str) -> String {
    sql_query(format!("SHOW STATUS LIKE '{variable}'")).get_result::<Status>(conn).expect("a status variable").value
}

/// Starts a node that listens for cluster traffic on `port`. Without `peers`, it bootstraps a new cluster.
fn start_node(port: u16, peers: &[u16], basedir: Option<&Path>) -> Server {
    let library = galera_library().unwrap_or_else(|error| panic!("{error}"));
    let peers: Vec<String> = peers.iter().map(|port| format!("127.0.0.1:{port}")).collect();
    let provider = [
        &format!("gmcast.listen_addr=tcp://127.0.0.1:{port}"),
        &format!("ist.recv_addr=127.0.0.1:{}", reserve_port()),
        "gcache.size=1M",
        // A restarted node joins like a new one, instead of recovering its saved view of the cluster.
        "pc.recovery=FALSE",
        // With the default timeouts, it can take fifteen seconds to detect an unresponsive node. If the timeouts were
        // any shorter than these, the cluster would evict healthy nodes on a busy machine.
        "evs.suspect_timeout=PT5S",
        "evs.inactive_timeout=PT7.5S",
        "evs.install_timeout=PT7.5S",
    ];
    let mut options = vec![
        "--wsrep-on=ON".to_owned(),
        format!("--wsrep-provider={}", library.display()),
        format!("--wsrep-cluster-address=gcomm://{}", peers.join(",")),
        "--wsrep-node-address=127.0.0.1".to_owned(),
        format!("--wsrep-provider-options={}", provider.join(";")),
        "--binlog-format=ROW".to_owned(),
        "--innodb-autoinc-lock-mode=2".to_owned(),
    ];
    if let Some(basedir) = basedir {
        options.extend([format!("--basedir={}", basedir.display()), "--wsrep-sst-method=copy".to_owned()]);
    }
    start(&options.iter().map(String::as_str).collect::<Vec<_>>())
}

/// Creates a folder for `--basedir`. A server looks for the state transfer script in the subfolder `bin`, and for its
/// error messages in `share`.
fn basedir() -> TempDir {
    let shared_server_variable = |folder: &str| -> String {
        diesel::select(diesel::dsl::sql::<Text>(folder)).get_result(&mut connect()).expect("its name")
    };
    // A cluster in a `static` is never dropped. So create the folder inside the shared server's folder, which is
    // removed when the process ends.
    let basedir = tempfile::tempdir_in(shared_server_variable("@@tmpdir")).expect("a folder");
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/clusters/wsrep_sst_copy");
    fs::create_dir(basedir.path().join("bin")).unwrap();
    symlink(script, basedir.path().join("bin/wsrep_sst_copy")).unwrap();
    symlink(Path::new(&shared_server_variable("@@basedir")).join("share"), basedir.path().join("share")).unwrap();
    basedir
}
