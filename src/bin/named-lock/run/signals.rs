//! Catches signals, and classifies them as [`Event`]s.

use std::{
    fs, io,
    sync::{
        Arc, LazyLock,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    thread,
};

use rustix::process::Signal;
use signal_hook::{
    iterator::{SignalsInfo, exfiltrator::WithOrigin},
    low_level::{
        emulate_default_handler,
        siginfo::{Cause, Origin},
    },
};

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

/// The signals that [`reraise`] can raise again. Each signal has a flag, which is set once this process has received
/// that signal. SIGQUIT is left out, because raising it would dump core.
static RECEIVED: LazyLock<[(Signal, Arc<AtomicBool>); 3]> =
    LazyLock::new(|| [Signal::INT, Signal::TERM, Signal::HUP].map(|signal| (signal, Arc::default())));

pub struct Signals(SignalsInfo<WithOrigin>);

impl Signals {
    /// Installs the signal handlers. From then on, the caught signals are queued instead of ending this process.
    pub fn catch() -> io::Result<Self> {
        let is_wanted = not_ignored();
        let caught = TERMINATING.iter().chain(FORWARDED).copied().filter(is_wanted);
        let signals = SignalsInfo::new(caught.chain([Signal::CHILD, KEYBOARD_INTERRUPT]).map(Signal::as_raw))?;
        for (signal, received) in RECEIVED.iter().filter(|(signal, _)| is_wanted(signal)) {
            signal_hook::flag::register(signal.as_raw(), received.clone())?;
        }
        Ok(Self(signals))
    }

    /// Spawns a thread that calls `handle` for each event.
    pub fn for_each(mut self, handle: impl FnMut(Event) + Send + 'static) -> io::Result<()> {
        let receive = move || self.0.forever().filter_map(event).for_each(handle);
        thread::Builder::new().name("signals".into()).spawn(receive).map(drop)
    }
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
    TERMINATING.iter().chain(FORWARDED).any(|caught| caught.as_raw() == signal)
}

/// Terminates this process with the signal that ended the command, if this process has received the same signal.
///
/// A calling shell aborts its script only if its child died of the signal. Exiting with the status 128 + N is not
/// enough.
pub fn reraise(status: u8) {
    for (signal, received) in RECEIVED.iter() {
        // Don't raise the signal if this process is PID 1 of a container. PID 1 can't be killed by a signal that it
        // sends to itself.
        if i32::from(status) == 128 + signal.as_raw() && received.load(SeqCst) && std::process::id() != 1 {
            let _ = emulate_default_handler(signal.as_raw());
        }
    }
}

fn event(origin: Origin) -> Option<Event> {
    Some(match (Signal::from_named_raw(origin.signal)?, origin.cause) {
        (Signal::CHILD, _) => Event::Child,
        (Signal::INT | Signal::QUIT, Cause::Kernel) | (KEYBOARD_INTERRUPT, _) => Event::KeyboardInterrupt,
        (Signal::WINCH, Cause::Kernel) => return None,
        (signal, _) if TERMINATING.contains(&signal) => Event::Terminate(signal),
        (signal, _) => Event::Forward(signal),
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
