//! Catches signals, and classifies them as [`Event`]s.

use std::{
    collections::VecDeque,
    fs, io,
    sync::{
        Arc, LazyLock,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    thread,
    time::{Duration, Instant},
};

use rustix::process::{Pid, Signal};
use signal_hook::{
    iterator::{Handle, SignalsInfo, exfiltrator::WithOrigin},
    low_level::{
        emulate_default_handler,
        siginfo::{Cause, Origin},
    },
};

use super::processes::{descends_from, process};
use crate::{exit_status, signal_mask::without_signals};

/// The signal with which the launcher process reports Ctrl-C to the supervisor process. Processes ignore SIGURG by
/// default, and so does the supervisor if any other process sends it.
pub const KEYBOARD_INTERRUPT: Signal = Signal::URG;

/// The launcher reports a signal that the command or a descendant has sent as another signal, because a signal can't
/// carry its original sender. Each pair has the original and its substitute, for which the supervisor has no other use.
const SUBSTITUTES: [(Signal, Signal); 4] = [
    (Signal::TERM, Signal::CONT),
    (Signal::INT, Signal::XCPU),
    (Signal::HUP, Signal::SYS),
    (Signal::QUIT, Signal::TRAP),
];

const TERMINATING: [Signal; 4] = [Signal::INT, Signal::TERM, Signal::HUP, Signal::QUIT];
const FORWARDED: &[Signal] = &[
    Signal::USR1,
    Signal::USR2,
    Signal::ALARM,
    Signal::WINCH,
    Signal::VTALARM,
    Signal::PROF,
    Signal::IO,
    #[cfg(target_os = "linux")]
    Signal::POWER,
];

/// How long [`wait_for_sender`] waits at most, and how long it pauses between two checks.
const SENDER_LIMIT: Duration = Duration::from_millis(500);
const SENDER_POLL: Duration = Duration::from_micros(200);

/// A sender that has used this much processor time since its signal has moved on to other work.
const SENDER_WORK: Duration = Duration::from_millis(20);

/// If an unknown sender repeats a signal of the command within this time, we assume that it was one of its children.
const ECHO_TIME: Duration = Duration::from_secs(1);

/// How often a sender's signal may wait in the queue. Further repetitions are dropped, as the kernel drops a signal
/// that is already pending. Without a limit, a flood of one signal would delay all other signals indefinitely.
const MAX_BACKLOG: usize = 4;

/// How a signal has reached this process.
#[derive(Clone, Copy, PartialEq)]
pub enum Route {
    Launcher,
    Direct,
}

#[derive(Clone, Copy)]
pub enum Event {
    /// A child has changed its state.
    Child,
    /// A signal that asks the command to stop.
    Terminate(Signal),
    /// A signal that is passed on to the command, but is not a request to stop. That includes any signal that the
    /// command or a descendant has sent, as a script does when it cleans up with `kill 0`.
    Forward(Signal),
    /// The terminal has sent SIGINT or SIGQUIT. We forward the signal only to a command that has left its process
    /// group, because many programs skip their cleanup if they receive it twice.
    KeyboardInterrupt(Signal),
}

impl Event {
    /// Classifies a signal that the witness has received. The witness can't tell whether the terminal sent it, and any
    /// SIGINT or SIGQUIT to the process group has the same effect as Ctrl-C.
    pub fn from_group(signal: Signal) -> Self {
        match signal {
            Signal::INT | Signal::QUIT => Self::KeyboardInterrupt(signal),
            signal => Self::from_process(signal),
        }
    }

    fn from_process(signal: Signal) -> Self {
        if TERMINATING.contains(&signal) { Self::Terminate(signal) } else { Self::Forward(signal) }
    }
}

/// A flag for each signal that asks to stop, which is set once this process has received that signal.
static RECEIVED: LazyLock<[(Signal, Arc<AtomicBool>); 4]> =
    LazyLock::new(|| TERMINATING.map(|signal| (signal, Arc::default())));

/// Whether a request to stop ends this process as usual, which it does until [`Signals`] queues those requests.
static ENDS_PROCESS: LazyLock<Arc<AtomicBool>> = LazyLock::new(|| Arc::new(AtomicBool::new(true)));

/// Installs the handlers that set the flags in [`RECEIVED`]. Call this once, before [`Signals::catch`], and while the
/// process has only one thread.
pub fn flag_stop_requests() -> io::Result<()> {
    without_signals(|| {
        let is_wanted = not_ignored();
        RECEIVED.iter().filter(|(signal, _)| is_wanted(signal)).try_for_each(|(signal, received)| {
            signal_hook::flag::register_conditional_default(signal.as_raw(), ENDS_PROCESS.clone())?;
            signal_hook::flag::register(signal.as_raw(), received.clone()).map(drop)
        })
    })
}

/// The requests to stop that this process had received by the time that it had started a child.
///
/// A signal to the process group reaches the child only if it was sent after the child's fork, and we can't tell on
/// which side of the fork one of these signals was sent. So they must be forwarded, even at the risk of a duplicate.
pub struct EarlySignals(Vec<Signal>);

impl EarlySignals {
    /// Call this right after starting the child. `missed` lists signals that are known to have preceded the fork.
    pub fn until_now(missed: Vec<Signal>) -> Self {
        Self(received().chain(missed.into_iter().filter(|signal| TERMINATING.contains(signal))).collect())
    }

    /// Returns whether this is the first report of an early `signal`.
    pub fn take(&mut self, signal: Signal) -> bool {
        self.0.extract_if(.., |early| *early == signal).count() > 0
    }
}

fn received() -> impl Iterator<Item = Signal> {
    RECEIVED.iter().filter(|(_, received)| received.load(SeqCst)).map(|(signal, _)| *signal)
}

pub struct Signals(SignalsInfo<WithOrigin>);

impl Signals {
    /// Starts to queue the caught signals, which then no longer end this process.
    pub fn catch() -> io::Result<Self> {
        Self::catch_with([])
    }

    /// Like [`Self::catch`], but also catches the signals that only the launcher sends.
    pub fn catch_in_supervisor() -> io::Result<Self> {
        Self::catch_with(SUBSTITUTES.into_iter().map(|(_, substitute)| substitute).chain([KEYBOARD_INTERRUPT]))
    }

    fn catch_with(reports: impl IntoIterator<Item = Signal>) -> io::Result<Self> {
        let signals = reports.into_iter().chain([Signal::CHILD]).chain(passed_on().filter(not_ignored()));
        let signals = SignalsInfo::new(signals.map(Signal::as_raw))?;
        ENDS_PROCESS.store(false, SeqCst);
        Ok(Self(signals))
    }

    /// Returns a handle with which another thread can end [`Self::for_each`].
    pub fn handle(&self) -> Handle {
        self.0.handle()
    }

    /// Returns whether a signal that asks this process to stop has arrived since the last call. `launcher` is the
    /// launcher's id if this process is a supervisor.
    pub fn has_stop_request(&mut self, launcher: Option<Pid>) -> bool {
        let mut events = self.0.pending().filter_map(|origin| event(&origin, route(&origin, launcher), false));
        events.any(|event| matches!(event, Event::Terminate(_) | Event::KeyboardInterrupt(_)))
    }

    /// Blocks, and calls `handle` for each event. `launcher` is the launcher's id if this process is a supervisor.
    /// `supervisor` is the id of the command's parent, which may be this process.
    ///
    /// A sender may signal this process first, and then its whole group, as timeout(1) does. So each event is held back
    /// until its sender has finished, and one repetition in that time is dropped.
    pub fn for_each(mut self, launcher: Option<Pid>, supervisor: Pid, mut handle: impl FnMut(Event, Route)) {
        let (mut queue, mut command) = (VecDeque::new(), CommandSignals { supervisor, last: None });
        while !self.0.is_closed() {
            if queue.is_empty() {
                enqueue(&mut queue, self.0.wait());
            }
            if let Some(origin) = queue.pop_front() {
                let (route, mut is_from_command) = (route(&origin, launcher), false);
                if let (Route::Direct, Some(sender)) = (route, sender(&origin)) {
                    // Identify the sender first, because it may end during the wait.
                    is_from_command = command.has_sent(origin.signal, sender);
                    self.drop_repetition(&mut queue, origin.signal, sender);
                }
                if let Some(event) = event(&origin, route, is_from_command) {
                    handle(event, route);
                }
            }
        }
    }

    /// Waits for the process `from` to finish sending, and adds the signals that have arrived meanwhile to `queue`. If
    /// that process has finished, removes one repetition of its `signal` from the queue.
    fn drop_repetition(&mut self, queue: &mut VecDeque<Origin>, signal: i32, from: Pid) {
        let has_finished = wait_for_sender(from);
        enqueue(queue, self.0.pending());
        let is_repetition = |other: &Origin| (other.signal, sender(other)) == (signal, Some(from));
        if has_finished && let Some(index) = queue.iter().position(is_repetition) {
            queue.remove(index);
        }
    }
}

/// Appends `arrivals` to `queue`, except for the signals that exceed [`MAX_BACKLOG`].
fn enqueue(queue: &mut VecDeque<Origin>, arrivals: impl Iterator<Item = Origin>) {
    for origin in arrivals {
        let alike = queue.iter().filter(|queued| (queued.signal, sender(queued)) == (origin.signal, sender(&origin)));
        if alike.count() < MAX_BACKLOG {
            queue.push_back(origin);
        }
    }
}

/// Recognises the signals that the command or one of its descendants has sent.
struct CommandSignals {
    /// The command's parent.
    supervisor: Pid,
    /// The last such signal, and when it was recognised.
    last: Option<(i32, Instant)>,
}

impl CommandSignals {
    fn has_sent(&mut self, signal: i32, sender: Pid) -> bool {
        // A sender that has been reaped can't be identified. But a child that Bash has just forked may react to its
        // script's `kill 0` by running the same EXIT trap, and then ends at once.
        let may_be_echo = self.last.is_some_and(|(last, at)| last == signal && at.elapsed() < ECHO_TIME);
        let has_sent = descends_from(sender, self.supervisor) || (may_be_echo && process(sender).is_none());
        if has_sent {
            self.last = Some((signal, Instant::now()));
        }
        has_sent
    }
}

/// Returns the process that has sent the signal with kill(2) or a similar call.
fn sender(origin: &Origin) -> Option<Pid> {
    Pid::from_raw(origin.process.as_ref().filter(|_| matches!(origin.cause, Cause::Sent(_)))?.pid)
}

fn route(origin: &Origin, launcher: Option<Pid>) -> Route {
    if launcher.is_some() && sender(origin) == launcher { Route::Launcher } else { Route::Direct }
}

/// Waits until `sender` sleeps or has ended, which shows that it has sent all of its signals. Returns `false` if the
/// sender keeps working instead.
fn wait_for_sender(sender: Pid) -> bool {
    let (start, mut used_at_start) = (Instant::now(), None);
    while let Some(sender) = process(sender).filter(|sender| sender.is_busy) {
        let used = sender.processor_time.saturating_sub(*used_at_start.get_or_insert(sender.processor_time));
        if used >= SENDER_WORK || start.elapsed() >= SENDER_LIMIT {
            return false;
        }
        // `sleep` restarts after each signal with the time that remains, to which Linux adds the timer's slack. So it
        // would never end during a flood of signals.
        thread::park_timeout(SENDER_POLL);
    }
    true
}

/// Returns the signal with which the launcher reports `signal` if it is not a request to stop.
pub fn substitute(signal: Signal) -> Signal {
    SUBSTITUTES.iter().find(|(original, _)| *original == signal).map_or(signal, |(_, substitute)| *substitute)
}

/// Returns the signals that the program passes on to the command.
pub fn passed_on() -> impl Iterator<Item = Signal> {
    TERMINATING.iter().chain(FORWARDED).copied()
}

/// Prevents job control signals, such as the SIGTSTP of Ctrl-Z, from suspending this process. Catches the signals
/// instead of ignoring them, because the command would inherit an ignored signal.
pub fn survive_job_control() -> io::Result<()> {
    let mut stops = [Signal::TSTP, Signal::TTIN, Signal::TTOU].into_iter().filter(not_ignored());
    stops.try_for_each(|signal| signal_hook::flag::register(signal.as_raw(), Arc::default()).map(drop))
}

/// Returns whether the supervisor process catches `signal` once the command is running. The supervisor survives the
/// signals that it catches.
pub fn is_caught(signal: i32) -> bool {
    passed_on().any(|caught| caught.as_raw() == signal)
}

/// Terminates this process with the signal that ended the command, if this process has received the same signal.
///
/// A calling shell aborts its script only if its child died of the signal. Exiting with the status 128 + N is not
/// enough.
pub fn reraise(status: u8) {
    // Raising SIGQUIT would dump core.
    for signal in received().filter(|signal| *signal != Signal::QUIT) {
        // Don't raise the signal if this process is PID 1 of a container. PID 1 can't be killed by a signal that it
        // sends to itself.
        if status == exit_status::from_signal(signal) && std::process::id() != 1 {
            let _ = emulate_default_handler(signal.as_raw());
        }
    }
}

fn event(origin: &Origin, route: Route, is_from_command: bool) -> Option<Event> {
    let signal = Signal::from_named_raw(origin.signal)?;
    if let Some((original, _)) = SUBSTITUTES.iter().find(|(_, substitute)| *substitute == signal) {
        return (route == Route::Launcher).then_some(Event::Forward(*original));
    }
    Some(match (signal, origin.cause) {
        (Signal::CHILD, _) => Event::Child,
        (Signal::INT | Signal::QUIT, Cause::Kernel) => Event::KeyboardInterrupt(signal),
        (KEYBOARD_INTERRUPT, _) if route == Route::Launcher => Event::KeyboardInterrupt(Signal::INT),
        (KEYBOARD_INTERRUPT, _) | (Signal::WINCH, Cause::Kernel) => return None,
        _ if is_from_command => Event::Forward(signal),
        _ => Event::from_process(signal),
    })
}

/// Returns a filter that rejects the signals that this process ignores.
///
/// If `nohup` or a similar program has set a signal to be ignored, we must not catch that signal, or the command would
/// not inherit the setting. Only Linux lists the ignored signals, so on other systems the filter accepts every signal.
fn not_ignored() -> impl Fn(&Signal) -> bool + Copy {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or(0);
    move |signal| ignored >> (signal.as_raw() - 1) & 1 == 0
}
