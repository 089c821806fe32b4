//! Tests that clients can't keep yielding to each other, or keep looking for a writable node.
//!
//! These tests give one `Protocol` every possible response in each round. Their results therefore hold for any number
//! of other clients, whatever those clients do.

use std::collections::{HashMap, HashSet};

use crate::quorum::{
    node_set::NodeSet,
    protocol::{Command, Protocol, Response, Rules, Step},
};

/// A protocol, and the step that it has just returned.
type Round = (Protocol, Step);

/// The responses that a node may give to a command.
type Responses = fn(Command) -> &'static [Response];

/// A client can repeat a round only after a long wait, or after a brief wait has expired.
#[test]
fn an_attempt_has_a_bounded_number_of_rounds_between_two_delays() {
    let without_delay: Responses = |command| match command {
        Command::WaitBriefly => &[Response::Done, Response::Failed],
        _ => any_response(command),
    };
    for nodes in 3..=5 {
        println!("{nodes} nodes: at most {} rounds", most_rounds(reachable_rounds(nodes), without_delay));
    }
}

/// Each of these rounds takes at most `answer_within`, so the time limit that `Quorum` documents depends on this
/// number.
#[test]
fn an_attempt_on_three_nodes_ends_within_eight_rounds_of_its_deadline() {
    let mut rounds = reachable_rounds(3);
    rounds.iter_mut().for_each(|(protocol, _)| protocol.on_deadline());
    assert_eq!(most_rounds(rounds, any_response), 8);
}

fn any_response(command: Command) -> &'static [Response] {
    match command {
        Command::Connect | Command::Refresh | Command::Release => &[Response::Done, Response::Failed],
        Command::Acquire | Command::Wait | Command::WaitBriefly => &[Response::Done, Response::Busy, Response::Failed],
    }
}

/// Returns every round that an attempt can reach before its deadline, with each node as its home or required home,
/// and with no configured home.
fn reachable_rounds(nodes: usize) -> Vec<Round> {
    let mut unvisited = Vec::new();
    for home in (0..nodes).map(Some).chain([None]) {
        for required in [None, home] {
            let mut protocol = Protocol::new(Rules::new(nodes, required));
            let step = protocol.start();
            protocol.set_home(home);
            unvisited.push((protocol, step));
        }
    }
    let mut visited = HashSet::new();
    while let Some(round) = unvisited.pop() {
        if !visited.insert(round.clone()) {
            continue;
        }
        unvisited.extend(next_rounds(&round, any_response));
        if matches!(round.1, Step::Send(Command::Wait, _)) {
            unvisited.extend(with_each_set(&round, Protocol::on_long_wait));
        }
    }
    visited.into_iter().collect()
}

/// Returns a copy of `round` for each subset of the first three nodes, after passing that set to `report`. Using the
/// subsets of five nodes would take too long.
fn with_each_set(round: &Round, report: fn(&mut Protocol, NodeSet)) -> Vec<Round> {
    let mut rounds = vec![round.clone(); 8];
    for (bits, (protocol, _)) in rounds.iter_mut().enumerate() {
        report(protocol, (0..3).filter(|node| bits & 1 << node != 0).collect());
    }
    rounds
}

/// Returns the result of each combination of responses to `round`.
fn next_rounds(round: &Round, responses: Responses) -> Vec<Round> {
    let Step::Send(command, nodes) = round.1 else { return Vec::new() };
    let starts = match command {
        Command::Connect | Command::Refresh => with_each_set(round, Protocol::set_writable),
        _ => vec![round.clone()],
    };
    nodes.iter().fold(starts, |rounds, node| {
        let respond = |(mut protocol, step): Round, response| {
            let next = protocol.on_response(node, response);
            (protocol, next.unwrap_or(step))
        };
        rounds.iter().flat_map(|round| responses(command).iter().map(|each| respond(round.clone(), *each))).collect()
    })
}

/// Returns the most rounds that an attempt can take from one of `starts`. Panics if a round can repeat.
fn most_rounds(starts: Vec<Round>, responses: Responses) -> usize {
    /// `lengths` has `None` for the rounds on the current path.
    fn longest_path(round: Round, responses: Responses, lengths: &mut HashMap<Round, Option<usize>>) -> usize {
        if let Some(length) = lengths.get(&round) {
            return length.unwrap_or_else(|| panic!("this round can repeat forever: {round:?}"));
        }
        lengths.insert(round.clone(), None);
        let next = next_rounds(&round, responses).into_iter();
        let length = next.map(|next| 1 + longest_path(next, responses, lengths)).max().unwrap_or(0);
        lengths.insert(round, Some(length));
        length
    }
    let mut lengths = HashMap::new();
    starts.into_iter().map(|round| longest_path(round, responses, &mut lengths)).max().unwrap()
}
