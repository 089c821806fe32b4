//! Sets up the terminal for `top`, draws on it, reads its input, and restores it at the end.

use std::{
    io::{self, Stdout, Write, stdout},
    thread,
};

use crossterm::{
    cursor::{Hide, MoveTo, Show},
    event::{self, Event},
    execute, queue,
    style::{Attribute, Print, SetAttribute},
    terminal::{
        self, BeginSynchronizedUpdate, DisableLineWrap, EnableLineWrap, EndSynchronizedUpdate, EnterAlternateScreen,
        LeaveAlternateScreen,
    },
};
use signal_hook::{
    consts::{SIGHUP, SIGINT, SIGTERM},
    iterator::Signals,
};
use tokio::sync::mpsc::{self, UnboundedReceiver};

use super::screen::Line;
use crate::signal_mask::without_signals;

/// A guard that keeps the terminal in raw mode and on the alternate screen until it is dropped.
pub struct Terminal(Stdout);

pub enum Input {
    Event(Event),
    /// A signal asked the program to quit, or reading from the terminal failed.
    Quit,
}

impl Terminal {
    pub fn enter() -> io::Result<Self> {
        terminal::enable_raw_mode()?;
        let mut entered = Self(stdout());
        execute!(entered.0, EnterAlternateScreen, DisableLineWrap, Hide)?;
        Ok(entered)
    }

    /// Returns the terminal's size as columns and lines. Some consoles report a size of zero, and are treated as 80 by
    /// 24.
    pub fn size(&self) -> io::Result<(usize, usize)> {
        terminal::size().map(|size| match size {
            (0, _) | (_, 0) => (80, 24),
            (columns, lines) => (columns.into(), lines.into()),
        })
    }

    /// Draws `lines`. They cover the whole screen, so the previous content does not have to be cleared first.
    pub fn show(&mut self, lines: &[Line]) -> io::Result<()> {
        queue!(self.0, BeginSynchronizedUpdate)?;
        for (number, line) in (0..).zip(lines) {
            let attribute = match line {
                Line { is_reversed: true, .. } => Attribute::Reverse,
                Line { is_bold: true, .. } => Attribute::Bold,
                _ => Attribute::Reset,
            };
            let reset = SetAttribute(Attribute::Reset);
            queue!(self.0, MoveTo(0, number), SetAttribute(attribute), Print(&line.text), reset)?;
        }
        queue!(self.0, EndSynchronizedUpdate)?;
        self.0.flush()
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        // Ignore errors. If the terminal is gone, there is nothing to restore.
        let _ = execute!(self.0, Show, EnableLineWrap, LeaveAlternateScreen);
        let _ = terminal::disable_raw_mode();
    }
}

/// Returns a channel of terminal events and quit signals. Two background threads feed the channel, and are never
/// joined.
pub fn inputs() -> io::Result<UnboundedReceiver<Input>> {
    let (sender, inputs) = mpsc::unbounded_channel();
    let mut signals = without_signals(|| Signals::new([SIGINT, SIGTERM, SIGHUP]))?;
    let by_signal = sender.clone();
    let signals = move || signals.forever().try_for_each(|_| by_signal.send(Input::Quit));
    thread::Builder::new().name("signals".into()).spawn(signals)?;
    let events = move || while sender.send(event::read().map_or(Input::Quit, Input::Event)).is_ok() {};
    thread::Builder::new().name("keys".into()).spawn(events)?;
    Ok(inputs)
}
