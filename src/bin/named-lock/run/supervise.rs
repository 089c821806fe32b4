//! Runs the command, and forwards signals to it. Also decides when the command's work has ended, at which point the
//! lock may be released.

use std::{fs::File, io::IsTerminal, pin::pin, thread, time::Duration};

use rustix::process::{
    Pid, Signal, WaitId, WaitIdOptions, WaitOptions, WaitStatus, getpid, kill_process, wait, waitid,
};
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
    processes::{process, processes},
    signals::{EarlySignals, Event, Route, Signals},
    stop_requests::StopRequests,
    witness::Witness,
};
use crate::{exit_status, failure::Failure, output::spawn_print_stderr};

/// The interval at which we check for ended child processes even without a SIGCHLD. That signal may never arrive,
/// because this process may have inherited a signal mask that blocks it.
const POLL: Duration = Duration::from_millis(250);

/// How long we wait for the launcher process to report a signal if there is no witness. A signal to the process group
/// may end the command before that report reaches us.
const SIGNAL_DELAY: Duration = Duration::from_millis(250);

const NO_PROCESS_LIST: &str =
    "the command has left processes running, which continue without the lock because /proc does not list them";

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
    // The channel is bounded, so that a flood of signals can't build up a backlog in front of a request to stop.
    let (sender, mut events) = mpsc::channel(16);
    let receive = move |signals: Signals| {
        signals.for_each(launcher(), getpid(), |event, route| _ = sender.blocking_send((event, route)));
    };
    Signals::catch_in_supervisor()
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
    /// The terminal that the run was started on, if any.
    terminal: Option<File>,
    witness: Witness,
    /// Whether the witness reports the signals to `group`.
    is_witnessed: bool,
    deliveries: Deliveries,
    early_signals: EarlySignals,
    descendants: Descendants,
    /// The wait status and the end time of the command's own process, once that process has been reaped.
    ended: Option<(WaitStatus, Instant)>,
    leftovers: Leftovers,
    stop_requests: StopRequests,
    /// The last signal for which we have recorded the Unix sessions of the command's processes.
    sessions_recorded_for: Option<Signal>,
    /// Whether we have signalled all descendants, because the lock was lost or `--max-time` expired.
    is_aborted: bool,
    has_timed_out: bool,
    /// The time at which `--max-time` expires.
    time_out_at: Option<Instant>,
    /// The time at which all descendants get SIGKILL.
    kill_at: Option<Instant>,
}

impl<'a> SupervisedCommand<'a> {
    async fn start(options: &'a RunOptions, variables: &Variables, mut witness: Witness) -> Result<Self, Failure> {
        let (descendants, words) = (Descendants::in_this_session(), options.command());
        let (group, terminal) = (process(getpid()).map(|own| own.group), File::open("/dev/tty").ok());
        // Wait until the witness has set its traps. The command has missed the signals that it reports now.
        let missed = witness.catch_up().await;
        let command = command::start(&words, variables)?;
        let early_signals = EarlySignals::until_now(missed);
        witness.guard(command).await;
        Ok(Self {
            options,
            command,
            is_witnessed: group.and(witness.pid()).is_some(),
            witness,
            group,
            terminal,
            deliveries: Deliveries::default(),
            early_signals,
            descendants,
            leftovers: Leftovers::new(options.grace),
            is_aborted: false,
            ended: None,
            stop_requests: StopRequests::new(options.job.is_given()),
            sessions_recorded_for: None,
            has_timed_out: false,
            time_out_at: options.max_time.and_then(|limit| Instant::now().checked_add(limit)),
            kill_at: None,
        })
    }

    /// Reaps ended children, and sends any signals that are due to the processes that the command left behind. Returns
    /// the command's exit status once the lock may be released, and `None` until then.
    async fn exit_status(&mut self) -> Option<u8> {
        if self.ended.is_none() {
            self.reap_until_command_ends()?;
            self.witness.finish().await.into_iter().for_each(|signal| self.on_group_signal(signal));
            // The launcher can identify the sender of a signal only until that process is reaped.
            if self.stop_requests.awaits_launcher() {
                return None;
            }
        }
        let has_descendants = self.reap() | self.descendants.has_orphans();
        let (status, at) = self.ended?;
        let is_over = if !has_descendants || self.is_aborted {
            !has_descendants
        } else if status.exit_status() == Some(0) && self.has_exited_by_itself() {
            // After a success, we treat the remaining processes as daemons and leave them running.
            self.is_witnessed || at.elapsed() >= SIGNAL_DELAY
        } else if self.has_exited_by_itself() && self.group.is_none() && processes().is_empty() {
            // We can't stop the remaining processes, and waiting for a daemon would keep the lock forever.
            let is_over = at.elapsed() >= SIGNAL_DELAY;
            if is_over {
                spawn_print_stderr(NO_PROCESS_LIST.into());
            }
            is_over
        } else {
            if status.exited() {
                self.descendants.record_sessions_after_failure(self.command);
            }
            // After any other end, the remaining processes may be unfinished work, so end them.
            self.leftovers.send_due_signals(&self.descendants, at.elapsed() >= self.leftovers_delay())
        };
        is_over.then(|| exit_status::from_wait_status(status))
    }

    /// Returns how long the processes that the command has left running may take to end without a signal.
    fn leftovers_delay(&self) -> Duration {
        if self.has_exited_by_itself() {
            // The command has failed, and may have started a process that reports the failure, such as a mailer.
            self.options.grace / 2
        } else if self.stop_requests.are_only_from_terminal() {
            // The processes have also received Ctrl-C, and may be cleaning up.
            self.options.grace
        } else {
            Duration::ZERO
        }
    }

    /// Returns whether the command exited by itself, as opposed to being stopped or killed.
    fn has_exited_by_itself(&self) -> bool {
        !self.is_aborted && self.stopped_by().is_none() && self.ended.is_some_and(|(status, _)| status.exited())
    }

    /// Returns the signal that has stopped the command. The run is then unfinished, and its leftovers must be ended.
    fn stopped_by(&self) -> Option<Signal> {
        self.ended.and_then(|(status, end)| self.stop_requests.stopped_by(status.exit_status() == Some(0), end))
    }

    /// Reaps the orphans that have ended, but not the command. Returns `None` while the command is running.
    fn reap_until_command_ends(&mut self) -> Option<()> {
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        // The command may end just before `reap_one`, which then reaps it after all.
        while self.ended.is_none() {
            waitid(WaitId::All, options).ok()??;
            if waitid(WaitId::Pid(self.command), options).ok()?.is_some() {
                break;
            }
            let _ = self.reap_one();
        }
        Some(())
    }

    /// Reaps all children that have ended. Returns whether any child remains.
    fn reap(&mut self) -> bool {
        loop {
            match self.reap_one() {
                Ok(true) => {}
                result => return result.is_ok(),
            }
        }
    }

    /// Reaps one child, and records its end if it is the command. Returns `false` if no child has ended, and an error
    /// if there is no child.
    fn reap_one(&mut self) -> rustix::io::Result<bool> {
        let Some((pid, status)) = wait(WaitOptions::NOHANG)? else { return Ok(false) };
        if Some(pid) == self.running_pid() {
            self.ended = Some((status, Instant::now()));
        }
        Ok(true)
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
            return Err(Failure::new(exit_status::TIMED_OUT, text));
        }
        match self.stopped_by() {
            _ if status != exit_status::OK => Ok(status),
            // Many programs exit with 0 after an orderly shutdown, so that status does not prove that the work is done.
            Some(signal) if self.options.job.is_given() && !self.is_aborted => Err(Failure::new(
                exit_status::from_signal(signal),
                format!("job `{name}` was told to stop, so its run counts as unfinished although it exited with 0"),
            )),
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
        // A hangup concerns the whole group, although the kernel signals only the leader of the terminal's session.
        // After a hangup, the terminal's descriptors no longer count as a terminal.
        if matches!(event, Event::Terminate(Signal::HUP)) && self.terminal.as_ref().is_some_and(|it| !it.is_terminal())
        {
            self.stop_requests.record_witnessed(Signal::HUP);
        }
        let event = self.stop_requests.record(event);
        self.record_sessions(event);
        let Some(command) = self.running_pid() else { return };
        let to_forward = match event {
            Event::Terminate(signal) => {
                (self.deliveries.must_forward(signal, route) | self.early_signals.take(signal)).then_some(signal)
            }
            Event::Forward(signal) => {
                // If this signal asks to stop, the command itself has sent it, so it was sent after the fork.
                self.early_signals.take(signal);
                self.deliveries.must_forward(signal, route).then_some(signal)
            }
            Event::KeyboardInterrupt(signal) => {
                // The launcher has reported Ctrl-C, and will not pass on the signal itself.
                [Signal::INT, Signal::QUIT].into_iter().for_each(|signal| self.deliveries.forget(signal));
                (self.early_signals.take(signal) || self.has_left_group()).then_some(signal)
            }
            Event::Child => None,
        };
        if let Some(signal) = to_forward {
            let _ = kill_process(command, signal);
        }
    }

    /// Returns whether the command has moved to another process group, as timeout(1) does. It then depends on us for
    /// the signals to the group in which it started.
    fn has_left_group(&self) -> bool {
        self.running_pid().and_then(process).is_some_and(|command| Some(command.group) != self.group)
    }

    /// Handles a signal that was sent to the process group in which the command started.
    fn on_group_signal(&mut self, signal: Signal) {
        let Some(group) = self.group else { return };
        self.stop_requests.record_witnessed(signal);
        if !self.has_left_group() {
            self.deliveries.record(signal);
            self.record_sessions(Event::from_group(signal));
        }
        if signal == Signal::TERM {
            self.leftovers.record_group_term(group);
        }
    }

    /// Records the Unix sessions of the command's work if `event` may stop the command.
    fn record_sessions(&mut self, event: Event) {
        match event {
            // Record the sessions (see setsid(2)) of the command's processes, unless this signal repeats the previous
            // one. The command may have started a daemon in response to the first signal, and that daemon must not
            // count as unfinished work.
            Event::Terminate(signal) if self.sessions_recorded_for != Some(signal) => {
                self.sessions_recorded_for = Some(signal);
                self.descendants.record_work_sessions(self.running_pid());
            }
            // Ctrl-C reaches the command before we learn of the signal, and the command may have responded by moving to
            // a new session (see setsid(2)). Pass `None`, so that the processes in the new session don't count as
            // unfinished work.
            Event::KeyboardInterrupt(_) => self.descendants.record_work_sessions(None),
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
        if self.time_out_at.take_if(|at| *at <= now).is_some() && !self.has_exited_by_itself() {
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
        // Spare the witness. Its report would make the next such signal from outside look like a duplicate.
        self.descendants.exclude(self.witness.pid().as_slice());
        self.descendants.signal(self.running_pid().as_slice(), signal);
    }
}
