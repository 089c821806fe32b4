//! Tests [`Retries`] as a state machine. Each test feeds it the outcomes of a run's tries under a paused clock, and
//! compares its decisions with the rules in "Waiting and outages" of `docs/cli.md`.

use std::iter;

use clap::{Args, Command, FromArgMatches};
use proptest::{collection::vec, prelude::*, sample::select};
use tokio::{runtime::Builder, time::advance};

use self::Outcome::*;
use super::*;
use crate::exit_status::{NOT_ACQUIRED, UNAVAILABLE};

const SECOND: Duration = Duration::from_secs(1);

/// A regular file, which the tests give to `--password-file`. `Retries` does not read it.
const PASSWORD_FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml");

#[derive(Clone, Copy, Debug, PartialEq)]
enum Outcome {
    Down,
    ReadOnly,
    Full,
    /// The login gets no response.
    Silent,
    /// The login succeeds, but the first query gets no response.
    Stalled,
    /// The server answers the first queries, but not the request for the lock.
    SlowLock,
    NoSeat,
    Denied,
    /// The run waits on the server for a minute, and its connection then breaks.
    Cut,
}

impl Outcome {
    fn duration(self) -> Duration {
        match self {
            Silent | Stalled | SlowLock => 10 * SECOND,
            Cut => 60 * SECOND,
            _ => Duration::ZERO,
        }
    }

    fn answers_first_queries(self) -> bool {
        matches!(self, SlowLock | NoSeat | Cut)
    }

    fn pass_to(self, retries: &mut Retries<'_>) -> Result<Duration, NotRun> {
        retries.wait.was_answered |= self.answers_first_queries();
        let mut login = |cause| retries.after_failed_login(ConnectError { text: format!("{self:?}"), cause });
        let name = "x".parse().unwrap();
        let not_run = match self {
            Down => return login(Cause::Down),
            Full => return login(Cause::Full),
            Silent => return login(Cause::Silent),
            Denied => return login(Cause::Denied),
            ReadOnly => NotRun::Disconnected(Failure::read_only("db", &name)),
            Stalled | SlowLock => NotRun::Disconnected(Failure::no_response()),
            Cut => NotRun::Disconnected(Failure::disconnected(&name)),
            NoSeat => NotRun::NoSeat(Failure::new(NOT_ACQUIRED, "busy")),
        };
        retries.after_attempt(not_run, self.duration())
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct Settings {
    timeout: Option<Duration>,
    has_password_file: bool,
    is_nested: bool,
}

impl Settings {
    /// Returns the time after which the guide lets a run without `-w` give up at a full server.
    fn full_limit(self) -> Duration {
        if self.is_nested { 10 * SECOND } else { 600 * SECOND }
    }

    fn options(self) -> RunOptions {
        let mut arguments = ["run", "--name=x", "-c", "true"].map(String::from).to_vec();
        arguments.extend(self.timeout.map(|timeout| format!("-w{}", timeout.as_secs())));
        arguments.extend(self.has_password_file.then(|| format!("--password-file={PASSWORD_FILE}")));
        let matches = RunOptions::augment_args(Command::new("run")).get_matches_from(arguments);
        RunOptions::from_arg_matches(&matches).unwrap()
    }
}

/// One try of a run.
#[derive(Clone, Copy, Debug)]
struct Try {
    outcome: Outcome,
    /// The time from the start of the run to the end of this try.
    at: Duration,
    /// The pause that follows, or the run's exit status.
    decision: Result<Duration, u8>,
}

/// Returns the tries of a run that meets `outcomes`, up to the one that ends the run.
fn simulate(settings: Settings, outcomes: impl IntoIterator<Item = Outcome>) -> Vec<Try> {
    Builder::new_current_thread().enable_time().start_paused(true).build().unwrap().block_on(async {
        let options = settings.options();
        // The test harness does not capture the program's messages, so suppress them.
        let mut retries = Retries {
            has_reported_denial: true,
            has_reported_full: true,
            ..Retries::new(&options, settings.is_nested)
        };
        let mut tries = Vec::new();
        for outcome in outcomes {
            advance(outcome.duration()).await;
            let decision = outcome.pass_to(&mut retries).map_err(|not_run| match not_run {
                NotRun::Refused(failure) => failure.status,
                _ => NOT_ACQUIRED,
            });
            tries.push(Try { outcome, at: retries.wait.start.elapsed(), decision });
            let Ok(pause) = decision else { break };
            advance(pause).await;
        }
        tries
    })
}

/// Returns the exit status with which the guide ends a run after the try `last`, or `None` if the run must try again.
fn expected_status(settings: Settings, earlier: &[Try], last: Try) -> Option<u8> {
    let has_had = |outcome| earlier.iter().any(|it| it.outcome == outcome);
    let without_connection = earlier.iter().rev().take_while(|it| matches!(it.outcome, Full | Down));
    let full_for =
        without_connection.filter(|it| it.outcome == Full).last().map_or(Duration::ZERO, |it| last.at - it.at);
    let since_first_answer = earlier.iter().chain([&last]).skip_while(|it| !it.outcome.answers_first_queries());
    let has_stalled = since_first_answer.map(|it| it.outcome).any(|outcome| matches!(outcome, Stalled | SlowLock));
    let polls = has_had(NoSeat) || has_had(Full) || has_stalled;
    let was_down = earlier.last().is_some_and(|it| matches!(it.outcome, Down | ReadOnly | Cut));
    let tries_again = match (last.outcome, settings.timeout.map(|timeout| last.at < timeout)) {
        // If the time is up, the last try follows at once.
        (NoSeat, _) => true,
        (Full, Some(false)) if has_had(NoSeat) && full_for < 10 * SECOND => return Some(NOT_ACQUIRED),
        (_, Some(false)) => false,
        (Denied, _) => settings.has_password_file && has_had(NoSeat),
        (_, Some(true)) | (Cut, None) => true,
        (Full, None) => full_for < settings.full_limit(),
        (Silent | Stalled | SlowLock, None) => polls,
        (Down | ReadOnly, None) => polls && !was_down,
    };
    (!tries_again).then_some(UNAVAILABLE)
}

fn any_settings() -> impl Strategy<Value = Settings> {
    let timeout = proptest::option::of(select(&[0, 1, 8, 75, 3600]).prop_map(Duration::from_secs));
    (timeout, any::<bool>(), any::<bool>()).prop_map(|(timeout, has_password_file, is_nested)| Settings {
        timeout,
        has_password_file,
        is_nested,
    })
}

/// Generates outcomes that often repeat, because some rules apply only to a state that lasts.
fn any_outcomes() -> impl Strategy<Value = Vec<Outcome>> {
    let outcome = select(&[NoSeat, NoSeat, Full, Full, Down, ReadOnly, Silent, Stalled, SlowLock, Denied, Cut]);
    let series =
        (outcome, prop_oneof![Just(1), 2..16_usize, Just(40)]).prop_map(|(outcome, count)| vec![outcome; count]);
    vec(series, 1..12).prop_map(|series| series.concat())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 500, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_run_ends_exactly_when_the_guide_says_so(settings in any_settings(), outcomes in any_outcomes()) {
        let tries = simulate(settings, outcomes);
        for (index, &last) in tries.iter().enumerate() {
            prop_assert_eq!(last.decision.err(), expected_status(settings, &tries[..index], last), "{:?}", tries);
        }
    }

    #[test]
    fn pauses_shrink_as_the_time_runs_out_but_never_vanish(settings in any_settings(), outcomes in any_outcomes()) {
        for Try { outcome, at, decision } in simulate(settings, outcomes) {
            let Ok(pause) = decision else { break };
            let left = settings.timeout.map_or(Duration::MAX, |timeout| timeout.saturating_sub(at));
            let floor = if outcome == Full { SECOND } else { SECOND / 10 };
            let allowed = (floor / 2).min(left)..=(left / 4).clamp(floor, 30 * SECOND).min(left);
            prop_assert!(allowed.contains(&pause), "{pause:?} after {outcome:?} with {left:?} left");
        }
    }

    /// The run may have polled for so long that its usual pause exceeds the limit for a full server.
    #[test]
    fn a_full_server_ends_a_nested_run_after_about_ten_seconds_and_several_tries(polls in 0..200_usize) {
        let settings = Settings { is_nested: true, ..Settings::default() };
        let tries = simulate(settings, [vec![NoSeat; polls], vec![Full; 100]].concat());
        let [first, .., last] = tries[polls..] else { panic!("{tries:?}") };
        prop_assert_eq!(last.decision, Err(UNAVAILABLE));
        prop_assert!((10 * SECOND..=13 * SECOND).contains(&(last.at - first.at)), "{tries:?}");
        prop_assert!((5..=12).contains(&(tries.len() - polls)), "{tries:?}");
    }

    #[test]
    fn a_full_server_ends_any_other_run_after_about_ten_minutes(polls in 0..200_usize) {
        let tries = simulate(Settings::default(), [vec![NoSeat; polls], vec![Full; 100]].concat());
        let [first, .., last] = tries[polls..] else { panic!("{tries:?}") };
        prop_assert_eq!(last.decision, Err(UNAVAILABLE));
        prop_assert!((600 * SECOND..=630 * SECOND).contains(&(last.at - first.at)), "{tries:?}");
    }

    #[test]
    fn an_application_that_fills_the_account_for_most_of_each_second_ends_no_wait(phase in 0..1000_u32) {
        let mut start = None;
        let outcomes = iter::from_fn(|| {
            let waited = start.get_or_insert_with(Instant::now).elapsed();
            (waited < 300 * SECOND).then(|| if (waited.subsec_millis() + phase) % 1000 < 700 { Full } else { NoSeat })
        });
        let tries = simulate(Settings::default(), outcomes);
        prop_assert!(tries.iter().all(|it| it.decision.is_ok()), "{tries:?}");
    }
}

#[test]
fn a_run_that_polls_outlasts_a_server_that_is_down_for_single_tries() {
    let settings = Settings { has_password_file: true, ..Settings::default() };
    for between in [Full, NoSeat, Silent, Denied] {
        assert!(simulate(settings, [NoSeat, Down, between, Down]).iter().all(|it| it.decision.is_ok()), "{between:?}");
    }
}

#[test]
fn a_wait_ends_if_the_server_is_down_and_full_in_turn() {
    let tries = simulate(Settings::default(), [Full, Down].repeat(100));
    assert_eq!(tries.last().unwrap().decision, Err(UNAVAILABLE));
}

#[test]
fn the_pause_grows_with_the_wait_and_is_longer_after_a_slow_poll() {
    let pause = |(waited, poll_time)| longest_pause(waited * SECOND, poll_time * SECOND, LONGEST_PAUSE);
    let pauses = [(0, 0), (10, 0), (86_400, 0), (10, 1), (86_400, 1)].map(pause);
    assert_eq!(pauses, [1, 6, 30, 16, 50].map(Duration::from_secs));
}
