//! Lets the parent process pause, resume and stop a worker. The commands are lines on the worker's standard input, and
//! the end of the input means "stop".

use std::{
    io,
    sync::{Condvar, Mutex, MutexGuard},
};

use crate::message::Message;

pub const PAUSE: &str = "pause";
pub const GO: &str = "go";

pub struct Control {
    state: Mutex<State>,
    changed: Condvar,
}

struct State {
    command: Command,
    /// The number of threads that are paused.
    waiting: usize,
    threads: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Command {
    Go,
    Pause,
    Stop,
}

impl Control {
    pub fn new(threads: usize) -> Self {
        Self { state: Mutex::new(State { command: Command::Go, waiting: 0, threads }), changed: Condvar::new() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("nobody panics with it")
    }

    /// Blocks while the worker is paused, and returns `false` if the worker must stop. The last thread to pause
    /// notifies the parent.
    ///
    /// Each thread calls this between two sections, when it has no connection checked out.
    pub fn wait_while_paused(&self) -> bool {
        let mut state = self.state();
        if state.command == Command::Pause {
            state.waiting += 1;
            if state.waiting == state.threads {
                Message::Idle.send();
            }
            state = self.changed.wait_while(state, |state| state.command == Command::Pause).expect("nobody panics");
            state.waiting -= 1;
        }
        state.command != Command::Stop
    }

    pub fn is_running(&self) -> bool {
        // The watchdog thread ends when this method returns `false`. If another thread hangs later, the parent process
        // detects the hang.
        self.state().command != Command::Stop
    }

    /// Applies the parent's commands until the standard input ends.
    pub fn read_commands(&self) {
        for line in io::stdin().lines() {
            match line.as_deref() {
                Ok(PAUSE) => self.set_command(Command::Pause),
                Ok(GO) => self.set_command(Command::Go),
                _ => break,
            }
        }
        self.set_command(Command::Stop);
    }

    fn set_command(&self, command: Command) {
        let mut state = self.state();
        state.command = command;
        // If no thread has woken up since the previous pause, none of the threads will send `Idle`. Send the message
        // here instead.
        if command == Command::Pause && state.waiting == state.threads {
            Message::Idle.send();
        }
        drop(state);
        self.changed.notify_all();
    }
}
