//! Reserves loopback ports, so that no two tests choose the same one.

use std::hash::{BuildHasher, Hasher, RandomState};
use std::net::{SocketAddr, UdpSocket};
use std::{io, mem};

use socket2::{Domain, Socket, Type};

/// A reserved TCP port. No test in any process chooses the port while this value exists, even if the port's server is
/// not listening yet or is down.
pub(crate) struct Port {
    pub(crate) number: u16,
    /// The UDP port with the same number, which serves as the reservation. Only one socket can bind that UDP port, and
    /// the server doesn't need it.
    _claim: UdpSocket,
}

impl Port {
    /// Reserves a random free port.
    pub(crate) fn claim() -> io::Result<Port> {
        // This range is below Linux's ephemeral ports, so no outgoing connection takes a server's port while that
        // server restarts.
        const PORTS: std::ops::Range<u64> = 10_000..32_000;
        const TRIES: usize = 100;

        let random = || RandomState::new().build_hasher().finish() % (PORTS.end - PORTS.start) + PORTS.start;
        let port = (0..TRIES).find_map(|_| Port::claim_this(random() as u16));
        port.ok_or_else(|| io::Error::other("no port is free"))
    }

    fn claim_this(number: u16) -> Option<Port> {
        let claim = UdpSocket::bind(("127.0.0.1", number)).ok()?;
        is_free(number).then_some(Port { number, _claim: claim })
    }
}

/// Returns whether a server could listen on the TCP port.
///
/// The check binds the port but must not listen on it. If another thread starts a process meanwhile, that process keeps
/// a copy of the socket open until it calls `exec`, and a listening copy would make the port unusable for that time. A
/// socket that is only bound, with `SO_REUSEADDR`, does not block a server on Linux.
pub(crate) fn is_free(port: u16) -> bool {
    let bind = || {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
        socket.set_reuse_address(true)?;
        socket.bind(&SocketAddr::from(([127, 0, 0, 1], port)).into())
    };
    bind().is_ok()
}

/// Returns a loopback port that is currently free. No other test gets that port until this process ends.
///
/// # Errors
///
/// Fails if no free port is found.
pub fn free_port() -> io::Result<u16> {
    let port = Port::claim()?;
    let number = port.number;
    mem::forget(port);
    Ok(number)
}

#[cfg(test)]
mod tests {
    use std::{net::TcpListener, process::Command, thread};

    use super::*;

    #[test]
    fn claimed_port_cannot_be_claimed_again_even_if_nothing_listens() {
        let port = Port::claim().unwrap();
        assert!(is_free(port.number));
        assert!(Port::claim_this(port.number).is_none());
    }

    #[test]
    fn port_with_a_listener_is_not_free() {
        let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
        assert!(!is_free(listener.local_addr().unwrap().port()));
    }

    #[test]
    fn checking_a_port_leaves_it_free_even_while_another_thread_starts_processes() {
        let port = Port::claim().unwrap();
        let starter = thread::spawn(|| {
            for _ in 0..200 {
                Command::new("true").status().unwrap();
            }
        });
        while !starter.is_finished() {
            assert!(is_free(port.number));
        }
        starter.join().unwrap();
    }
}
