//! Lets the command inherit the connection, as it inherits the locked file from flock(1).
//!
//! If the supervisor is killed, the lock then stays held until the launcher has killed the command. The driver does not expose its
//! socket, so the system is asked for it.

/// The sockets that this process has, by their numbers.
pub use system::Sockets;

#[cfg(target_os = "linux")]
mod system {
    use std::{collections::BTreeSet, fs, os::fd::OwnedFd};

    use rustix::{
        io::{FdFlags, fcntl_setfd},
        net::{Shutdown, shutdown},
        process::{PidfdFlags, PidfdGetfdFlags, getpid, pidfd_getfd, pidfd_open},
    };

    pub struct Sockets(BTreeSet<i32>);

    /// What the next program that is started inherits.
    pub struct Inherited(Option<OwnedFd>);

    impl Sockets {
        pub fn now() -> Self {
            let open = fs::read_dir("/proc/self/fd").into_iter().flatten().flatten();
            let sockets =
                open.filter(|fd| fs::read_link(fd.path()).is_ok_and(|to| to.to_string_lossy().starts_with("socket:")));
            Self(sockets.filter_map(|fd| fd.file_name().to_str()?.parse().ok()).collect())
        }

        /// The one socket that there was not before. If there are more, or the system does not allow it, nothing.
        pub fn added_since(&self, before: &Self) -> Inherited {
            let mut added = self.0.difference(&before.0);
            match (added.next(), added.next()) {
                (Some(&socket), None) => Inherited(inheritable(socket).ok()),
                _ => Inherited(None),
            }
        }
    }

    impl Drop for Inherited {
        /// Ends the connection, also for a process that has inherited it.
        fn drop(&mut self) {
            if let Some(socket) = &self.0 {
                // If the server was first, there is nothing to end.
                let _ = shutdown(socket, Shutdown::Both);
            }
        }
    }

    /// Another descriptor of the same connection, which a program that is started inherits.
    fn inheritable(socket: i32) -> rustix::io::Result<OwnedFd> {
        let this_process = pidfd_open(getpid(), PidfdFlags::empty())?;
        let socket = pidfd_getfd(&this_process, socket, PidfdGetfdFlags::empty())?;
        fcntl_setfd(&socket, FdFlags::empty())?;
        Ok(socket)
    }
}

#[cfg(not(target_os = "linux"))]
mod system {
    pub struct Sockets;

    pub struct Inherited;

    impl Sockets {
        pub fn now() -> Self {
            Self
        }

        pub fn added_since(&self, _before: &Self) -> Inherited {
            Inherited
        }
    }
}
