//! Finds out whether the command's work ignores SIGHUP, as it does under nohup(1).
//!
//! The supervisor must check periodically, and not only when the signal arrives. By then, the signal may have killed a
//! step, or a handler may have reacted to it by ignoring further signals.

use rustix::process::{Pid, getpid};

use super::processes::{children, process};

pub struct HangupCheck {
    /// The process group whose members are checked in addition to the command, if any.
    group: Option<i32>,
    /// Whether a check has found a step that does not ignore the signal, although the command does. That result is
    /// final, because the command may start more such steps, and a short one can fall between two checks.
    has_exposed_step: bool,
}

impl HangupCheck {
    /// `group` is the process group in which the command starts.
    pub fn new(is_job: bool, group: Option<i32>) -> Self {
        // Only a job needs a check of its steps, so that a lost step is not recorded as a success. If this process
        // ignores the signal too, it never learns of one.
        let may_get_signal = || process(getpid()).is_some_and(|own| !own.ignores_hangup);
        Self { group: group.filter(|_| is_job && may_get_signal()), has_exposed_step: false }
    }

    /// Returns whether SIGHUP would leave the work of `command` alone, or `None` if that process can't be looked up.
    pub fn is_ignored(&mut self, command: Pid, witness: Option<Pid>) -> Option<bool> {
        if self.has_exposed_step || !process(command)?.ignores_hangup {
            return Some(false);
        }
        let Some(group) = self.group else { return Some(true) };
        let mut steps = children(getpid());
        // The command is our child, so its absence shows that the kernel does not list children.
        if !steps.contains(&command) {
            return Some(false);
        }
        steps.retain(|&step| Some(step) != witness);
        while !self.has_exposed_step
            && let Some(step) = steps.pop()
        {
            self.has_exposed_step = process(step).is_some_and(|step| step.group == group && !step.ignores_hangup);
            steps.extend(children(step));
        }
        Some(!self.has_exposed_step)
    }
}
