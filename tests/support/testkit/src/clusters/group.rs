//! Starts MySQL Group Replication groups.

use diesel::connection::SimpleConnection;
use test_server::{Product, Server};

use super::{connect_to, in_parallel, reserve_port, start};
use crate::common::{LONG_PATIENCE, number, unique_name, wait_at_most, wait_until};

/// The settings that a group needs, and that are not yet the defaults in MySQL 5.7.
const OPTIONS_OF_5_7: &[&str] = &[
    "--binlog-checksum=NONE",
    "--log-slave-updates",
    "--master-info-repository=TABLE",
    "--relay-log-info-repository=TABLE",
    "--transaction-write-set-extraction=XXHASH64",
];

#[derive(Clone, Copy)]
pub enum Mode {
    SinglePrimary,
    MultiPrimary,
}

/// Starts a group of `N` members, and waits until all are online. The first member bootstraps the group.
pub fn start_group<const N: usize>(mode: Mode) -> [Server; N] {
    let ports = [(); N].map(|()| reserve_port());
    let servers: [Server; N] = in_parallel(|number| start_member(mode, number, &ports));
    for (index, server) in servers.iter().enumerate() {
        let join = match index {
            0 => {
                "SET GLOBAL group_replication_bootstrap_group = ON; START GROUP_REPLICATION; \
                 SET GLOBAL group_replication_bootstrap_group = OFF"
            }
            _ if server.product() == Product::MySql5_7 => {
                "CHANGE MASTER TO MASTER_USER = 'root' FOR CHANNEL 'group_replication_recovery'; START GROUP_REPLICATION"
            }
            _ => {
                "CHANGE REPLICATION SOURCE TO SOURCE_USER = 'root' FOR CHANNEL 'group_replication_recovery'; \
                 START GROUP_REPLICATION"
            }
        };
        connect_to(server).batch_execute(join).unwrap();
        let online = "SELECT COUNT(*) AS number FROM performance_schema.replication_group_members \
                      WHERE MEMBER_STATE = 'ONLINE'";
        let mut conn = connect_to(server);
        wait_at_most(LONG_PATIENCE, "the member to be on line", || number(&mut conn, online) == Some(index as i64 + 1));
    }
    servers
}

fn start_member(mode: Mode, number: usize, ports: &[u16]) -> Server {
    let seeds: Vec<String> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
    let single_primary = if matches!(mode, Mode::SinglePrimary) { "ON" } else { "OFF" };
    let is_5_7 = Product::wanted() == Product::MySql5_7;
    let release_options = if is_5_7 { OPTIONS_OF_5_7 } else { &["--group-replication-recovery-get-public-key=ON"] };
    let options = [
        &format!("--server-id={}", number + 1),
        "--log-bin=bin",
        "--gtid-mode=ON",
        "--enforce-gtid-consistency=ON",
        "--report-host=127.0.0.1",
        "--plugin-load-add=group_replication.so",
        "--group-replication-group-name=11111111-2222-3333-4444-555555555555",
        "--group-replication-start-on-boot=OFF",
        &format!("--group-replication-single-primary-mode={single_primary}"),
        &format!("--group-replication-local-address={}", seeds[number]),
        &format!("--group-replication-group-seeds={}", seeds.join(",")),
    ];
    let server = start(&[&options, release_options].concat());
    // Forget any transactions from this server's own setup, because they are not part of the group's history.
    let has_old_syntax = matches!(server.product(), Product::MySql5_7 | Product::MySql8_0);
    connect_to(&server)
        .batch_execute(if has_old_syntax { "RESET MASTER" } else { "RESET BINARY LOGS AND GTIDS" })
        .unwrap();
    server
}

/// Makes `member` the primary, and waits until it accepts writes.
pub fn switch_over_to(member: &Server) {
    let mut conn = connect_to(member);
    let switch_over = "SELECT LENGTH(group_replication_set_as_primary(@@server_uuid)) AS number";
    assert!(number(&mut conn, switch_over) > Some(0));
    wait_until("the member to accept writes", || number(&mut conn, "SELECT @@super_read_only AS number") == Some(0));
}

/// Makes replication fail on `member` of a multi-primary group, by inserting a row there before the member `other`
/// inserts the same row. `member` leaves the group soon after this function returns.
pub fn make_fail(member: &Server, other: &Server) {
    let [mut on_member, mut on_other] = [member, other].map(connect_to);
    let table = unique_name("in_conflict");
    on_other.batch_execute(&format!("CREATE TABLE test.{table} (n INT PRIMARY KEY)")).unwrap();
    let insert = format!("INSERT INTO test.{table} VALUES (1)");
    wait_until("the member to have the row", || {
        on_member.batch_execute(&format!("SET SESSION sql_log_bin = OFF; {insert}")).is_ok()
    });
    on_other.batch_execute(&insert).unwrap();
}
