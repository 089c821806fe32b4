//! Starts a primary server with replicas, using classic asynchronous replication.

use diesel::connection::SimpleConnection;
use test_server::{Product, Server};

use super::{assert_follows, connect_to, in_parallel, start};

/// Starts `N` servers. The first is the primary, and the others are its read-only replicas.
pub fn primary_and_replicas<const N: usize>() -> [Server; N] {
    let servers: [Server; N] = in_parallel(|number| match number {
        0 => start(&["--server-id=1", "--log-bin=bin"]),
        _ => start(&[&format!("--server-id={}", number + 1), "--relay-log=relay", "--read-only=ON"]),
    });
    let port = port_of(&servers[0]);
    for replica in &servers[1..] {
        let mut on_replica = connect_to(replica);
        on_replica
            .batch_execute(&match replica.product() {
                Product::MySql | Product::MySql8_0 | Product::MySql8_4 => format!(
                    "CHANGE REPLICATION SOURCE TO SOURCE_HOST = '127.0.0.1', SOURCE_PORT = {port}, SOURCE_USER = 'root', \
                     GET_SOURCE_PUBLIC_KEY = 1; START REPLICA"
                ),
                _ => format!(
                    "CHANGE MASTER TO MASTER_HOST = '127.0.0.1', MASTER_PORT = {port}, MASTER_USER = 'root'; START SLAVE"
                ),
            })
            .unwrap();
        assert_follows(&mut connect_to(&servers[0]), &mut on_replica);
    }
    servers
}

/// Stops `replica` from applying the primary's changes, so that it lags behind.
pub fn pause_replication(replica: &Server) {
    connect_to(replica).batch_execute(&format!("STOP {} SQL_THREAD", replica_keyword(replica))).unwrap();
}

/// Lets `replica` apply the primary's changes again, after [`pause_replication`].
pub fn resume_replication(replica: &Server) {
    connect_to(replica).batch_execute(&format!("START {} SQL_THREAD", replica_keyword(replica))).unwrap();
}

/// Stops replication on `replica`, and makes it writable.
pub fn promote(replica: &Server) {
    let word = replica_keyword(replica);
    let promote = format!("STOP {word}; RESET {word} ALL; SET GLOBAL read_only = OFF");
    connect_to(replica).batch_execute(&promote).unwrap();
}

fn replica_keyword(server: &Server) -> &'static str {
    if server.product().is_mariadb() { "SLAVE" } else { "REPLICA" }
}

fn port_of(server: &Server) -> String {
    let url = url::Url::parse(server.tcp_url()).unwrap();
    url.port().expect("a port").to_string()
}
