//! The effects of faults and of detached sessions on the model's state.

use crate::{
    client::{End, Pending, Session, Stage},
    scenario::{Client, Flaw, Scenario, Server},
    server::{Host, Owner},
    state::State,
};

impl State {
    pub fn kill(&mut self, client: Client, node: usize) {
        let link = &mut self.clients[client].links[node];
        if let Session::Alive(server) = link.session {
            self.hosts[server].release(client);
        }
        link.session = Session::Dead;
    }

    pub fn crash(&mut self, server: Server) {
        let host = &mut self.hosts[server];
        *host = Host { is_down: true, ..Host::default() };
        for link in self.clients.iter_mut().flat_map(|client| &mut client.links) {
            if link.session == Session::Alive(server) {
                link.session = Session::Dead;
            }
        }
    }

    pub fn die(&mut self, scenario: &Scenario, client: Client) {
        for node in self.clients[client].nodes() {
            self.detach(client, node);
        }
        self.end(scenario, client, Stage::Ended(End::Died));
    }

    /// Makes the client stop using its session on the node. The session may keep its lock, and a command in flight may
    /// still acquire the lock later.
    pub fn detach(&mut self, client: Client, node: usize) {
        let link = &mut self.clients[client].links[node];
        if let Session::Alive(server) = link.session {
            self.hosts[server].detach(client, link.is_acquiring());
        }
        (link.session, link.command) = (Session::None, Pending::Nothing);
    }

    /// Executes a late command of a detached session, which thereby acquires the lock.
    pub fn execute_late(&mut self, scenario: &Scenario, server: Server, client: Client) {
        let host = &mut self.hosts[server];
        host.late_acquires[client] -= 1;
        host.owner = Some(Owner::Detached);
        if scenario.has(Flaw::GrantConfirmsMember) {
            let of_server = |node: &usize| self.clients[client].links[*node].name == server;
            self.clients[client]
                .nodes()
                .find(of_server)
                .into_iter()
                .for_each(|node| self.receive_confirmation(client, node, None));
        }
    }
}
