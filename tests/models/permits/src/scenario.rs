//! The parameters of a model check: the clients of one semaphore or shared lock, and the faults that may happen.

use crate::server::{Client, Lock};

/// A set of clients with one session each. A client runs one section, or repeats its section forever if `endless` is
/// set.
#[derive(Clone, Debug)]
pub struct Scenario {
    pub clients: Vec<Request>,
    /// How many permits may be held at once.
    pub bound: usize,
    /// The maximum number of times that a session or a statement is killed in a run.
    pub faults: u8,
    /// Whether a wait may time out, which can then happen at any moment.
    pub deadlines: bool,
    /// The maximum number of nested sections that the clients request in a run.
    pub reentries: u8,
    pub endless: bool,
    pub flaw: Option<Flaw>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Request {
    pub wants: Wants,
    /// The number of slots that this client's program is configured with.
    pub slots: usize,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Wants {
    Permits(usize),
    Exclusive,
}

/// A deliberate mistake in the protocol. The checker must find a run in which the mistake violates a claim.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Flaw {
    SlotsBeforeTurnstile,
    TurnstileReleasedBeforeLastSlot,
    ExclusiveWithoutTurnstile,
    InterruptedMeansNotHeld,
    InterruptedReentryReleases,
    /// When a section that holds a permit requests exclusive access, the request is refused only after a wait for the
    /// turnstile.
    UpgradeWaits,
    DeadSessionEndsOk,
}

impl Scenario {
    /// Creates a fault-free scenario in which all clients agree on the number of slots.
    pub fn new(slots: usize, wants: &[Wants]) -> Self {
        Self::of_programs(wants.iter().map(|wants| Request { wants: *wants, slots }).collect())
    }

    /// Creates a fault-free scenario in which clients may disagree on the number of slots. The bound is the largest of
    /// those numbers.
    pub fn of_programs(clients: Vec<Request>) -> Self {
        let bound = clients.iter().map(|client| client.slots).max().unwrap();
        Self { clients, bound, faults: 0, deadlines: false, reentries: 0, endless: false, flaw: None }
    }

    pub fn has(&self, flaw: Flaw) -> bool {
        self.flaw == Some(flaw)
    }

    pub fn is_exclusive(&self, client: Client) -> bool {
        self.clients[client].wants == Wants::Exclusive
    }

    pub fn slots(&self, client: Client) -> impl Iterator<Item = Lock> + use<> {
        1..=self.clients[client].slots
    }

    /// Returns how many slots the client's section needs.
    pub fn needs(&self, client: Client) -> usize {
        match self.clients[client].wants {
            Wants::Permits(permits) => permits,
            Wants::Exclusive => self.clients[client].slots,
        }
    }

    /// Returns whether the sections of these clients may run at the same time.
    pub fn may_overlap(&self, clients: impl IntoIterator<Item = Client>) -> bool {
        let weight = |client| if self.is_exclusive(client) { self.bound } else { self.needs(client) };
        clients.into_iter().map(weight).sum::<usize>() <= self.bound
    }
}
