//! Tests that the kernel settings in `docs/deployments.md` limit how long a call hangs when its server vanishes.
//!
//! The test starts two more copies of itself, each in its own network namespace. One is the client. The other acts as
//! the server's host, and relays connections to the real server's Unix socket.

use std::{
    assert_matches, env, fs,
    io::{self, BufRead, BufReader, Read, Write},
    net::TcpListener,
    os::unix::net::UnixStream,
    process::{Command, Stdio},
    sync::mpsc,
    thread,
};

use diesel::connection::SimpleConnection;
use diesel_async::SimpleAsyncConnection;
use diesel_named_lock::{NamedLockError, NamedLockExt, nonblocking::pool::NamedLockPool};
use test_server::with_scheme;
use testkit::common::*;

use crate::fixture::*;

const SETTINGS: [(&str, &str); 4] =
    [("tcp_retries2", "5"), ("tcp_keepalive_time", "5"), ("tcp_keepalive_intvl", "2"), ("tcp_keepalive_probes", "3")];

#[test]
fn kernel_tcp_settings_limit_how_long_a_call_hangs_when_the_server_vanishes() {
    match env::var("ROLE").as_deref() {
        Ok("client") => client(),
        Ok(_) => relay(),
        Err(_) => {
            let output = in_new_namespace("client", "-rn").output().expect("unshare");
            assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        }
    }
}

fn in_new_namespace(role: &str, options: &str) -> Command {
    let mut command = Command::new("unshare");
    command.arg(options).arg(env::current_exe().unwrap()).args(["namespaces::", "--nocapture"]);
    command.env("ROLE", role).env("DATABASE_URL", server().url());
    command
}

fn shell(script: &str) {
    assert!(Command::new("sh").args(["-ec", script]).status().unwrap().success(), "{script}");
}

fn client() {
    SETTINGS.iter().for_each(|(name, value)| fs::write(format!("/proc/sys/net/ipv4/{name}"), value).unwrap());
    let mut host = in_new_namespace("host", "-n").stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let (lines, (sender, receiver)) = (BufReader::new(host.stdout.take().unwrap()).lines(), mpsc::channel());
    thread::spawn(move || lines.map_while(Result::ok).try_for_each(|line| sender.send(line)));
    let wait_for_line = |word: &str| while !receiver.recv_timeout(PATIENCE).expect(word).contains(word) {};
    wait_for_line("listening");
    let on_host = |command: &str| shell(&format!("nsenter -t {} -n ip {command}", host.id()));
    shell(&format!("ip link add client type veth peer name host netns {}", host.id()));
    shell("ip address add 192.0.2.1/24 dev client; ip link set client up");
    on_host("link set host up");
    on_host("address add 192.0.2.2/24 dev host");

    let (pool, held) = (default_r2d2(&with_scheme("root@192.0.2.2/test?ssl_mode=disabled")), unique_name("held"));
    let (_elsewhere, [mut waiting, mut idle]) = (hold_elsewhere(&held), [(); 2].map(|()| pool.get().unwrap()));
    let session = id(&mut waiting);
    let waits = in_background(move || waiting.with_named_lock(held, PATIENCE, |_| Outcome::Ok(())));
    wait_until_waiting(session);
    idle.batch_execute("DO SLEEP(15)").expect("a long statement on a healthy network survives");

    // The relay withholds each `COMMIT`, but its kernel acknowledges the packet. The client's kernel then has nothing
    // to retransmit, so only TCP keepalive can detect that the host has vanished.
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let _entered = runtime.enter();
    let [(locks, name, with_keepalive), (_, _, without)] = ["?tcp_keepalive=5000", ""].map(|options| {
        let locks = NamedLockPool::new(bb8_of(&with_scheme(&format!("root@192.0.2.2/test{options}")), 10));
        let name = unique_name("commit");
        let (pool, lock) = (locks.clone(), name.clone());
        let section = runtime.spawn(async move {
            pool.with_named_lock_transaction(lock, AMPLE_TIME, async |conn| conn.batch_execute("DO 1").await).await
        });
        wait_for_line("withheld");
        (locks, name, section)
    });
    wait_until("the acknowledgements", || {
        let sockets = fs::read_to_string("/proc/net/tcp").unwrap();
        sockets.lines().skip(1).all(|socket| socket.split_whitespace().nth(4).unwrap().starts_with("00000000:"))
    });

    on_host("address del 192.0.2.2/24 dev host");
    let sends = in_background(move || idle.with_named_lock(unique_name("free"), SECOND, |_| Outcome::Ok(())));
    for call in [waits, sends] {
        let outcome = call.recv_timeout(with_margin(15));
        assert_matches!(outcome, Ok(Err(NamedLockError::Broken { .. })));
    }
    runtime.block_on(tokio::time::timeout(with_margin(0), with_keepalive)).unwrap().unwrap().unwrap_err();
    assert!(!without.is_finished());
    on_host("address add 192.0.2.2/24 dev host");
    // Free the lock, because after a real failover the new primary would not have it.
    kill(holder(&name).unwrap());
    runtime.block_on(locks.with_named_lock(&name, AMPLE_TIME, async |_| Outcome::Ok(()))).unwrap();
    pool.get().unwrap().with_named_lock(unique_name("again"), AMPLE_TIME, |_| Outcome::Ok(())).unwrap();
    host.wait().unwrap();
}

/// Relays TCP connections to the server's Unix socket, but withholds each `COMMIT`. Returns when the client closes this
/// process's standard input.
fn relay() {
    let (_, socket) = server().url().split_once("unix_socket=").expect("a private server");
    let listener = TcpListener::bind(("0.0.0.0", 3306)).unwrap();
    println!("listening");
    thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let mut server = UnixStream::connect(socket).unwrap();
            let (mut from, mut to) = (server.try_clone().unwrap(), client.try_clone().unwrap());
            thread::spawn(move || io::copy(&mut from, &mut to));
            thread::spawn(move || {
                let mut buffer = [0; 4096];
                while let Ok(size @ 1..) = client.read(&mut buffer) {
                    match buffer[..size].ends_with(b"COMMIT") {
                        true => println!("withheld"),
                        false => server.write_all(&buffer[..size]).unwrap(),
                    }
                }
            });
        }
    });
    io::read_to_string(io::stdin()).unwrap();
}
