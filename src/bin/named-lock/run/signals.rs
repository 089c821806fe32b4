//! Catches signals, and tells their kinds apart.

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

/// The launcher reports Ctrl-C to the supervisor with this signal, which processes ignore by default.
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
    /// Any other signal for the command.
    Forward(Signal),
    /// The terminal has sent INT or QUIT to the command. Many programs would skip their cleanup after a second one.
    KeyboardInterrupt,
}

/// Which signals have arrived, of those that [`reraise`] repeats. QUIT is left out, because it would dump core.
static RECEIVED: LazyLock<[(Signal, Arc<AtomicBool>); 3]> =
    LazyLock::new(|| [Signal::INT, Signal::TERM, Signal::HUP].map(|signal| (signal, Arc::default())));

pub struct Signals(SignalsInfo<WithOrigin>);

impl Signals {
    /// From now on, signals are queued instead of ending this process.
    pub fn catch() -> io::Result<Self> {
        let is_wanted = not_ignored();
        let caught = TERMINATING.iter().chain(FORWARDED).copied().filter(is_wanted);
        let signals = SignalsInfo::new(caught.chain([Signal::CHILD, KEYBOARD_INTERRUPT]).map(Signal::as_raw))?;
        for (signal, received) in RECEIVED.iter().filter(|(signal, _)| is_wanted(signal)) {
            signal_hook::flag::register(signal.as_raw(), received.clone())?;
        }
        Ok(Self(signals))
    }

    /// Calls `handle` in a new thread.
    pub fn for_each(mut self, handle: impl FnMut(Event) + Send + 'static) -> io::Result<()> {
        let receive = move || self.0.forever().filter_map(event).for_each(handle);
        thread::Builder::new().name("signals".into()).spawn(receive).map(drop)
    }
}

/// Returns a flag that the next request to stop sets.
pub fn stop_flag() -> Arc<AtomicBool> {
    let flag = Arc::<AtomicBool>::default();
    for signal in TERMINATING.into_iter().filter(not_ignored()).chain([KEYBOARD_INTERRUPT]) {
        // This fails only for a signal that can't be caught.
        let _ = signal_hook::flag::register(signal.as_raw(), flag.clone());
    }
    flag
}

/// Keeps the terminal from stopping this process. Unlike ignoring the signals, this is not inherited.
pub fn survive_job_control() -> io::Result<()> {
    let mut stops = [Signal::TSTP, Signal::TTIN, Signal::TTOU].into_iter().filter(not_ignored());
    stops.try_for_each(|signal| signal_hook::flag::register(signal.as_raw(), Arc::default()).map(drop))
}

/// Returns whether the supervisor survives this signal once the command runs.
pub fn is_caught(signal: i32) -> bool {
    TERMINATING.iter().chain(FORWARDED).any(|caught| caught.as_raw() == signal)
}

/// Dies of the signal that has ended the command, if this process received it too. A shell stops its script only then.
pub fn reraise(status: u8) {
    for (signal, received) in RECEIVED.iter() {
        // The first process of a container can't die of its own signal.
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

/// Returns a filter for the signals that may be caught. Those that `nohup` or the like has ignored must stay so, or the
/// command would not inherit that. Only Linux lists them.
fn not_ignored() -> impl Fn(&Signal) -> bool + Copy {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or(0);
    move |signal| ignored >> (signal.as_raw() - 1) & 1 == 0
}
