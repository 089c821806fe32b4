//! Loopback ports of which each belongs to one test only.

use std::hash::{BuildHasher, Hasher, RandomState};
use std::net::{TcpListener, UdpSocket};
use std::{io, mem};

/// A port that no other test chooses as long as this lives, in whatever process: its server may not listen yet, or be
/// down for a while.
pub(crate) struct Port {
    pub(crate) number: u16,
    /// The same number of UDP, which is of no use to a server, and can be had once.
    _claim: UdpSocket,
}

impl Port {
    /// Chooses a port that is free. No outgoing connection takes it while a server is down that is started again.
    pub(crate) fn claim() -> io::Result<Port> {
        // Below those that Linux gives to outgoing connections.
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

/// A loopback port that is free at this moment, and that no other test gets as long as this process lives.
///
/// # Errors
///
/// For a system that has none.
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
