//! Reserves loopback ports, so that no two tests choose the same one.

use std::hash::{BuildHasher, Hasher, RandomState};
use std::net::{TcpListener, UdpSocket};
use std::{io, mem};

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

pub(crate) fn is_free(port: u16) -> bool {
    TcpListener::bind(("127.0.0.1", port)).is_ok()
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
    use super::*;

    #[test]
    fn claimed_port_cannot_be_claimed_again_even_if_nothing_listens() {
        let port = Port::claim().unwrap();
        assert!(is_free(port.number));
        assert!(Port::claim_this(port.number).is_none());
    }
}
