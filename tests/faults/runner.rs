//! Runs a scenario with a time limit, and adds its results to the report.

use std::{
    any::Any,
    panic,
    sync::{Arc, Mutex, mpsc},
    thread,
    time::{Duration, Instant},
};

use crate::{
    fixture::{Fixture, catch},
    report::Row,
    scenario::{Observed, Scenario, ServerImpact},
    servers,
};

/// The payload of deliberate panics.
pub const ON_PURPOSE: &str = "on purpose";

/// The time limit for one scenario. It must exceed every wait in a scenario. On a busy machine, even the wait for a
/// second server to start can take minutes.
const LIMIT: Duration = Duration::from_mins(30);

pub fn silence_panics_on_purpose() {
    let others = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        if info.payload().downcast_ref() != Some(&ON_PURPOSE) {
            others(info);
        }
    }));
}

/// Runs the scenario and adds a row to `report`. The error lists every deviation from the expected results.
pub fn run_scenario(scenario: &Scenario, report: &Mutex<Vec<Row>>) -> Result<(), String> {
    let fixture = Fixture::on(servers::for_impact(scenario.expected.server), scenario.kind);
    let server = format!("{} {}", fixture.server.product(), fixture.server.version());
    let start = Instant::now();
    let ended = run_with_timeout(LIMIT, scenario, fixture);
    let took = start.elapsed();
    let (observed, differences) = match ended {
        Ok(observed) => {
            let differences = scenario.expected.differences(&observed);
            (Some(observed), differences)
        }
        Err(message) => (None, vec![message]),
    };
    report.lock().unwrap().push(Row {
        server,
        scenario: scenario.clone(),
        observed,
        took,
        differences: differences.clone(),
    });
    if differences.is_empty() { Ok(()) } else { Err(format!("{}: {}", scenario.name, differences.join("; "))) }
}

/// Runs the scenario on a separate thread, which is detached if it does not finish within `limit`.
fn run_with_timeout(limit: Duration, scenario: &Scenario, fixture: Fixture) -> Result<Observed, String> {
    let (done, end) = mpsc::channel();
    let (run, impact) = (scenario.run, scenario.expected.server);
    let run_and_check = move || {
        let ended = catch(|| run_and_check(run, impact, fixture));
        let _ = done.send(ended);
    };
    thread::Builder::new().name(scenario.name.into()).spawn(run_and_check).map_err(|error| error.to_string())?;
    match end.recv_timeout(limit) {
        Ok(ended) => ended.map_err(|panic| message(&*panic)),
        Err(_) => Err(format!("hangs, given up after {limit:?}")),
    }
}

fn run_and_check(run: fn(&Fixture), impact: ServerImpact, fixture: Fixture) -> Observed {
    run(&fixture);
    // The bystander's session must survive, unless the scenario killed the whole server.
    let dead = impact == ServerImpact::Killed;
    fixture.check(fixture.bystander_is_unharmed() != dead, "the bystander's session was harmed");
    if impact == ServerImpact::Stopped {
        servers::give_back(Arc::clone(&fixture.server));
    }
    fixture.observed()
}

fn message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref::<&str>().copied());
    text.unwrap_or("it panicked").to_owned()
}
