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

use super::processes::process;
use crate::exit_status;

/// The signal with which the launcher process reports Ctrl-C to the supervisor process. Processes ignore SIGURG by
/// default.
pub const KEYBOARD_INTERRUPT: Signal = Signal::URG;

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
    /// A signal that is passed on to the command, but is not a request to stop.
    Forward(Signal),
    /// The terminal has sent SIGINT or SIGQUIT, which the command has received directly. We don't forward the signal,
    /// because many programs skip their cleanup if they receive it twice.
    KeyboardInterrupt,
}

impl Event {
    /// Classifies a signal that the witness has received. The witness can't tell whether the terminal sent it, and any
    /// SIGINT or SIGQUIT to the process group has the same effect as Ctrl-C.
    pub fn from_group(signal: Signal) -> Self {
        match signal {
            Signal::INT | Signal::QUIT => Self::KeyboardInterrupt,
            signal => Self::from_process(signal),
        }
    }

    fn from_process(signal: Signal) -> Self {
        if TERMINATING.contains(&signal) { Self::Terminate(signal) } else { Self::Forward(signal) }
    }
}

/// The signals that [`reraise`] can raise again. Each signal has a flag, which is set once this process has received
/// that signal. SIGQUIT is left out, because raising it would dump core.
static RECEIVED: LazyLock<[(Signal, Arc<AtomicBool>); 3]> =
    LazyLock::new(|| [Signal::INT, Signal::TERM, Signal::HUP].map(|signal| (signal, Arc::default())));

pub struct Signals(SignalsInfo<WithOrigin>);

impl Signals {
    /// Installs the signal handlers. From then on, the caught signals are queued instead of ending this process.
    pub fn catch() -> io::Result<Self> {
        let is_wanted = not_ignored();
        let caught = passed_on().filter(is_wanted);
        let signals = SignalsInfo::new(caught.chain([Signal::CHILD, KEYBOARD_INTERRUPT]).map(Signal::as_raw))?;
        for (signal, received) in RECEIVED.iter().filter(|(signal, _)| is_wanted(signal)) {
            signal_hook::flag::register(signal.as_raw(), received.clone())?;
        }
        Ok(Self(signals))
    }

    /// Returns a handle with which another thread can end [`Self::for_each`].
    pub fn handle(&self) -> Handle {
        self.0.handle()
    }

    /// Blocks, and calls `handle` for each event. `launcher` is the launcher's id if this process is a supervisor.
    ///
    /// A sender may signal this process first, and then its whole group, as timeout(1) does. So each event is held back
    /// until its sender has finished, and the sender's repetitions in that time are dropped.
    pub fn for_each(mut self, launcher: Option<Pid>, mut handle: impl FnMut(Event, Route)) {
        let route = |origin: &Origin| match sender(origin) {
            Some(sender) if Some(sender) == launcher => Route::Launcher,
            _ => Route::Direct,
        };
        let mut queue = VecDeque::new();
        while !self.0.is_closed() {
            queue.extend(self.0.wait());
            while let Some(origin) = queue.pop_front() {
                if let Some(pid) = sender(&origin).filter(|_| route(&origin) == Route::Direct) {
                    wait_for_sender(pid);
                    queue.extend(self.0.pending());
                    queue.retain(|other| (other.signal, sender(other)) != (origin.signal, Some(pid)));
                }
                if let Some(event) = event(&origin) {
                    handle(event, route(&origin));
                }
            }
        }
    }
}

/// Returns the process that has sent the signal with kill(2) or a similar call.
fn sender(origin: &Origin) -> Option<Pid> {
    Pid::from_raw(origin.process.as_ref().filter(|_| matches!(origin.cause, Cause::Sent(_)))?.pid)
}

/// Waits until `sender` sleeps or has ended, which shows that it has sent all of its signals.
fn wait_for_sender(sender: Pid) {
    let start = Instant::now();
    while process(sender).is_some_and(|sender| sender.is_busy) && start.elapsed() < SENDER_LIMIT {
        thread::sleep(SENDER_POLL);
    }
}

/// Returns the signals that the program passes on to the command.
pub fn passed_on() -> impl Iterator<Item = Signal> {
    TERMINATING.iter().chain(FORWARDED).copied()
}

/// Returns a flag that becomes true when this process next receives a signal that asks it to stop.
pub fn stop_flag() -> Arc<AtomicBool> {
    let flag = Arc::<AtomicBool>::default();
    for signal in TERMINATING.into_iter().filter(not_ignored()).chain([KEYBOARD_INTERRUPT]) {
        // Registration fails only for signals that can't be caught, and all of these signals can be caught.
        let _ = signal_hook::flag::register(signal.as_raw(), flag.clone());
    }
    flag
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
    for (signal, received) in RECEIVED.iter() {
        // Don't raise the signal if this process is PID 1 of a container. PID 1 can't be killed by a signal that it
        // sends to itself.
        if status == exit_status::from_signal(*signal) && received.load(SeqCst) && std::process::id() != 1 {
            let _ = emulate_default_handler(signal.as_raw());
        }
    }
}

fn event(origin: &Origin) -> Option<Event> {
    Some(match (Signal::from_named_raw(origin.signal)?, origin.cause) {
        (Signal::CHILD, _) => Event::Child,
        (Signal::INT | Signal::QUIT, Cause::Kernel) | (KEYBOARD_INTERRUPT, _) => Event::KeyboardInterrupt,
        (Signal::WINCH, Cause::Kernel) => return None,
        (signal, _) => Event::from_process(signal),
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
