//! The state of the lock on one server.

use crate::scenario::Client;

pub const MAX_CLIENTS: usize = 3;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Host {
    pub owner: Option<Owner>,
    /// Whether the server has crashed and not yet restarted.
    pub is_down: bool,
    /// For each client, the number of commands from its detached sessions that may still acquire the lock.
    pub late_acquires: [u8; MAX_CLIENTS],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Owner {
    Session(Client),
    /// A session that its client has detached. It may end at any later moment, or never.
    Detached,
}

impl Host {
    /// Acquires the lock for the client's session if the lock is free.
    pub fn try_acquire(&mut self, client: Client) -> bool {
        let is_free = self.owner.is_none();
        if is_free {
            self.owner = Some(Owner::Session(client));
        }
        is_free
    }

    /// Releases the lock if the client's session owns it.
    pub fn release(&mut self, client: Client) -> bool {
        let is_owner = self.is_owned_by(client);
        if is_owner {
            self.owner = None;
        }
        is_owner
    }

    pub fn is_owned_by(&self, client: Client) -> bool {
        self.owner == Some(Owner::Session(client))
    }

    /// Detaches the client's session, which may still hold the lock or acquire it later.
    pub fn detach(&mut self, client: Client, may_still_acquire: bool) {
        if self.is_owned_by(client) {
            self.owner = Some(Owner::Detached);
        }
        self.late_acquires[client] += u8::from(may_still_acquire);
    }
}
