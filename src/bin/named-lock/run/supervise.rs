//! Runs the command, and forwards signals to it. Also decides when the command's work has ended, at which point the
//! lock may be released.

use std::{pin::pin, thread, time::Duration};

use rustix::process::{Pid, Signal, WaitOptions, WaitStatus, getpid, kill_process, wait};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep_until},
};

use super::{
    command::{self, Variables},
    deliveries::Deliveries,
    descendants::Descendants,
    launcher::launcher,
    leftovers::Leftovers,
    options::{OnLoss, RunOptions},
    processes::process,
    signals::{Event, Route, Signals},
    witness::Witness,
};
use crate::{exit_status, failure::Failure, output::spawn_print_stderr};

/// The interval at which we check for ended child processes even without a SIGCHLD. That signal may never arrive,
/// because this process may have inherited a signal mask that blocks it.
const POLL: Duration = Duration::from_millis(250);

/// How long we wait for the launcher process to report a signal. A signal to the process group may end the command
/// before that report reaches us. The witness may be missing, and can't tell Ctrl-C from a SIGINT that a program sent.
const SIGNAL_DELAY: Duration = Duration::from_millis(250);

/// If the command keeps running for this long after a SIGHUP and then exits with 0, we assume that it treated the
/// signal as a request to reload, and not as a request to stop.
const RELOAD_TIME: Duration = Duration::from_secs(1);

/// Runs the command, and returns its exit status once the lock may be released.
///
/// The future `lost` must complete if the lock is lost. The future's output is the deadline by which the command must
/// have ended.
pub async fn supervise(
    options: &RunOptions,
    variables: &Variables,
    witness: Witness,
    lost: impl Future<Output = Instant>,
) -> Result<u8, Failure> {
    let (sender, mut events) = mpsc::unbounded_channel();
    let receive = move |signals: Signals| signals.for_each(launcher(), |event, route| _ = sender.send((event, route)));
    Signals::catch()
        .and_then(|signals| thread::Builder::new().name("signals".into()).spawn(move || receive(signals)))
        .map_err(|error| Failure::unavailable(format!("signals can't be handled: {error}")))?;
    let supervised = SupervisedCommand::start(options, variables, witness).await?;
    let mut supervised = scopeguard::guard_on_unwind(supervised, |mut supervised| supervised.signal_all(Signal::KILL));
    let (mut lost, mut is_lost) = (pin!(lost), false);
    loop {
        if let Some(status) = supervised.exit_status().await {
            return supervised.result(status);
        }
        let wakeup = supervised.next_wakeup();
        tokio::select! {
            biased;
            deadline = &mut lost, if !is_lost => {
                is_lost = true;
                supervised.on_loss(deadline);
            }
            signal = supervised.witness.next_signal() => supervised.on_group_signal(signal),
            Some((event, route)) = events.recv() => supervised.on_signal(event, route).await,
            () = sleep_until(wakeup) => {}
        }
        supervised.on_timers();
    }
}

/// The state of the running command and its descendants.
struct SupervisedCommand<'a> {
    options: &'a RunOptions,
    command: Pid,
    /// The process group in which the command and the witness start, or `None` if the system does not reveal it.
    group: Option<i32>,
    witness: Witness,
    deliveries: Deliveries,
    descendants: Descendants,
    /// The wait status and the end time of the command's own process, once that process has been reaped.
    ended: Option<(WaitStatus, Instant)>,
    leftovers: Leftovers,
    /// The last signal that asked the command to stop.
    stop_signal: Option<Signal>,
    /// The time of the last SIGHUP. This is `None` once any other signal has asked the command to stop.
    hangup_at: Option<Instant>,
    /// Whether we have signalled all descendants, because the lock was lost or `--max-time` expired.
    is_aborted: bool,
    /// Whether the command's process group has received SIGINT or SIGQUIT, as it does for Ctrl-C.
    was_interrupted: bool,
    has_timed_out: bool,
    /// The time at which `--max-time` expires.
    time_out_at: Option<Instant>,
    /// The time at which all descendants get SIGKILL.
    kill_at: Option<Instant>,
}

impl<'a> SupervisedCommand<'a> {
    async fn start(options: &'a RunOptions, variables: &Variables, mut witness: Witness) -> Result<Self, Failure> {
        let (descendants, words) = (Descendants::in_this_session(), options.command());
        let group = process(getpid()).map(|own| own.group);
        // Wait until the witness has set its traps, and discard its reports, because the command has missed those
        // signals. Do this last, because a signal between this line and the command's fork is not forwarded.
        witness.catch_up().await;
        let command = command::start(&words, variables)?;
        witness.guard(command).await;
        Ok(Self {
            options,
            command,
            witness,
            group,
            deliveries: Deliveries::default(),
            descendants,
            leftovers: Leftovers::new(options.grace),
            is_aborted: false,
            ended: None,
            stop_signal: None,
            hangup_at: None,
            was_interrupted: false,
            has_timed_out: false,
            time_out_at: options.max_time.and_then(|limit| Instant::now().checked_add(limit)),
            kill_at: None,
        })
    }

    /// Reaps ended children, and sends any signals that are due to the processes that the command left behind. Returns
    /// the command's exit status once the lock may be released, and `None` until then.
    async fn exit_status(&mut self) -> Option<u8> {
        self.reap();
        let (status, at) = self.ended?;
        // A signal to the process group may have ended the command before the launcher could report that signal.
        self.witness.finish().await.into_iter().for_each(|signal| self.on_group_signal(signal));
        let has_descendants = self.reap() | self.descendants.has_orphans();
        let is_over = if !has_descendants || self.is_aborted {
            !has_descendants
        } else if status.exit_status() == Some(0) && self.is_normal_exit(status) {
            // After a success, we treat the remaining processes as daemons and leave them running. But first wait
            // briefly, because the launcher may still report a signal that makes the exit abnormal.
            at.elapsed() >= SIGNAL_DELAY
        } else {
            if status.exited() {
                self.descendants.record_sessions_after_failure(self.command);
            }
            // After any other end, the remaining processes may be unfinished work, so end them. If Ctrl-C was the
            // only signal, those processes have also received Ctrl-C and may be cleaning up. In that case, give them
            // `--grace` before sending SIGTERM.
            let may_signal = !self.was_interrupted || self.stop_signal.is_some() || at.elapsed() >= self.options.grace;
            self.leftovers.send_due_signals(&self.descendants, may_signal)
        };
        is_over.then(|| exit_status::from_wait_status(status))
    }

    /// Returns whether the command exited by itself, as opposed to being stopped or killed.
    ///
    /// An exit with status 0 also counts as normal after Ctrl-C, because an interactive command may handle Ctrl-C and
    /// carry on. The same applies after a SIGHUP that the command treated as a request to reload.
    fn is_normal_exit(&self, status: WaitStatus) -> bool {
        !self.is_aborted
            && self.stopped_by().is_none()
            && status.exit_status().is_some_and(|code| code == 0 || !self.was_interrupted)
    }

    /// Returns the last signal that asked the command to stop, unless the command treated it as a request to reload.
    fn stopped_by(&self) -> Option<Signal> {
        let was_reloaded = self
            .hangup_at
            .zip(self.ended)
            .is_some_and(|(hangup, (status, end))| status.exit_status() == Some(0) && end >= hangup + RELOAD_TIME);
        self.stop_signal.filter(|_| !was_reloaded)
    }

    /// Reaps all children that have ended, and records the end of the command. Returns whether any child remains.
    fn reap(&mut self) -> bool {
        loop {
            match wait(WaitOptions::NOHANG) {
                Ok(Some((pid, status))) if Some(pid) == self.running_pid() => {
                    self.ended = Some((status, Instant::now()))
                }
                Ok(Some(_)) => {}
                Ok(None) => return true,
                Err(_) => return false,
            }
        }
    }

    /// Returns the command's process id, or `None` once the command has been reaped and the system may have reused the
    /// id.
    fn running_pid(&self) -> Option<Pid> {
        self.ended.is_none().then_some(self.command)
    }

    fn result(&self, status: u8) -> Result<u8, Failure> {
        let name = self.options.name();
        if let Some(limit) = self.options.max_time.filter(|_| self.has_timed_out).map(humantime::format_duration) {
            let text = format!("`{name}` was stopped after {limit} (--max-time)");
            return Err(Failure { status: exit_status::TIMED_OUT, text });
        }
        match self.stopped_by().or(self.was_interrupted.then_some(Signal::INT)) {
            _ if status != exit_status::OK => Ok(status),
            // Many programs exit with 0 after an orderly shutdown, so that status does not prove that the work is done.
            Some(signal) if self.options.job.is_given() && !self.is_aborted => Err(Failure {
                status: exit_status::from_signal(signal),
                text: format!(
                    "job `{name}` was told to stop, so its run counts as unfinished although it exited with 0"
                ),
            }),
            _ if self.leftovers.were_signalled() => Ok(exit_status::from_signal(Signal::TERM)),
            _ => Ok(status),
        }
    }

    /// Handles a signal that this process has received, and forwards it unless the command has received it too.
    async fn on_signal(&mut self, event: Event, route: Route) {
        if matches!(event, Event::Child) {
            return;
        }
        self.witness.catch_up().await.into_iter().for_each(|signal| self.on_group_signal(signal));
        self.record_stop(event);
        if let (Event::Terminate(signal) | Event::Forward(signal), Some(command)) = (event, self.running_pid()) {
            if self.deliveries.must_forward(signal, route) {
                let _ = kill_process(command, signal);
            }
        } else {
            // The launcher has reported Ctrl-C, and will not pass on the signal itself.
            [Signal::INT, Signal::QUIT].into_iter().for_each(|signal| self.deliveries.forget(signal));
        }
    }

    /// Handles a signal that was sent to the process group in which the command started.
    fn on_group_signal(&mut self, signal: Signal) {
        let Some(group) = self.group else { return };
        // The command may have moved to another group, as timeout(1) does. It then depends on us for the signal.
        if self.running_pid().and_then(process).is_none_or(|command| command.group == group) {
            self.deliveries.record(signal);
            self.record_stop(Event::from_group(signal));
        }
        if signal == Signal::TERM {
            self.leftovers.record_group_term(group);
        }
    }

    /// Updates the state if `event` asks the command to stop.
    fn record_stop(&mut self, event: Event) {
        if let Event::Terminate(signal) = event {
            let may_reload = signal == Signal::HUP && (self.stop_signal.is_none() || self.hangup_at.is_some());
            self.hangup_at = may_reload.then(Instant::now);
        }
        match event {
            // Record the sessions (see setsid(2)) of the command's processes, unless this signal repeats the previous
            // one. The command may have started a daemon in response to the first signal, and that daemon must not
            // count as unfinished work.
            Event::Terminate(signal) if self.stop_signal != Some(signal) => {
                self.stop_signal = Some(signal);
                self.descendants.record_work_sessions(self.running_pid());
            }
            // Ctrl-C reaches the command before we learn of the signal, and the command may have responded by moving to
            // a new session (see setsid(2)). Pass `None`, so that the processes in the new session don't count as
            // unfinished work.
            Event::KeyboardInterrupt => {
                self.was_interrupted = true;
                self.descendants.record_work_sessions(None);
            }
            _ => {}
        }
    }

    fn on_loss(&mut self, deadline: Instant) {
        let action = match self.options.on_loss {
            OnLoss::Term => {
                self.terminate();
                self.kill_by(deadline);
                "sending SIGTERM to the command"
            }
            OnLoss::Kill => {
                self.kill_by(Instant::now());
                "killing the command"
            }
            OnLoss::Nothing => "the command continues, and may overlap with another run",
        };
        spawn_print_stderr(format!("THE LOCK IS LOST: {action}"));
    }

    fn next_wakeup(&self) -> Instant {
        [self.time_out_at, self.kill_at].into_iter().flatten().fold(Instant::now() + POLL, Instant::min)
    }

    fn on_timers(&mut self) {
        let now = Instant::now();
        let has_ended_normally = self.ended.is_some_and(|(status, _)| self.is_normal_exit(status));
        if self.time_out_at.take_if(|at| *at <= now).is_some() && !has_ended_normally {
            self.has_timed_out = true;
            self.terminate();
        }
        if self.kill_at.take_if(|at| *at <= now).is_some() {
            self.signal_all(Signal::KILL);
        }
    }

    /// Sends SIGTERM to all descendants, and schedules SIGKILL for the end of `--grace`.
    fn terminate(&mut self) {
        self.signal_all(Signal::TERM);
        if let Some(deadline) = Instant::now().checked_add(self.options.grace) {
            self.kill_by(deadline);
        }
    }

    fn kill_by(&mut self, deadline: Instant) {
        self.kill_at = Some(self.kill_at.map_or(deadline, |at| at.min(deadline)));
    }

    fn signal_all(&mut self, signal: Signal) {
        self.is_aborted = true;
        self.descendants.signal(self.running_pid().as_slice(), signal);
    }
}
