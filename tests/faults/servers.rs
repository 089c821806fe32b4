//! Provides the servers. Scenarios that stop or kill a server get their own, and all others share one.

use std::sync::{Arc, Mutex, OnceLock};

use test_server::{Product, Server};

use crate::scenario::ServerImpact;

/// Running servers that no scenario is using at the moment.
static SPARE: Mutex<Vec<Arc<Server>>> = Mutex::new(Vec::new());

pub fn for_impact(impact: ServerImpact) -> Arc<Server> {
    static UNHARMED: OnceLock<Arc<Server>> = OnceLock::new();
    match impact {
        ServerImpact::Unharmed => Arc::clone(UNHARMED.get_or_init(start)),
        ServerImpact::Stopped | ServerImpact::Killed => spare(),
    }
}

/// Returns a server for the caller's exclusive use.
pub fn spare() -> Arc<Server> {
    let spare = SPARE.lock().unwrap().pop();
    spare.unwrap_or_else(start)
}

/// Makes a running server available to later scenarios.
pub fn give_back(server: Arc<Server>) {
    SPARE.lock().unwrap().push(server);
}

fn start() -> Arc<Server> {
    Arc::new(Server::start(Product::wanted()).unwrap_or_else(|error| panic!("{error}")))
}
