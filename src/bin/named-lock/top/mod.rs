//! The subcommand `top`, which shows a live list of the server's locks.
//!
//! `poller` queries the server in a background task. `screen` turns the latest result into lines of text, without any
//! I/O. `terminal` draws those lines and reads the keyboard. The loop in [`top`] redraws the screen after each poll
//! result and each input event.

mod poller;
mod screen;
mod terminal;

use std::{
    io::{self, IsTerminal},
    time::Duration,
};

use crossterm::event::{Event, KeyCode, KeyEvent, KeyModifiers};
use tokio::time::{Instant, sleep_until};

use self::{
    screen::Screen,
    terminal::{Input, Terminal},
};
use crate::{exit_status, failure::Failure, server::ServerOptions};

/// If no poll result arrives for this long, the screen is marked as out of date. The pending query is not cancelled,
/// because a slow server would then never get to deliver its list.
const MAX_AGE: Duration = Duration::from_secs(10);

pub async fn top(server: &ServerOptions) -> Result<u8, Failure> {
    if !io::stdout().is_terminal() {
        return Err(Failure::usage("`top` needs a terminal: `named-lock list` prints the locks once"));
    }
    let address = server.address()?;
    // Connect and poll once before taking over the terminal, so that an error at startup is printed as a normal
    // message.
    let conn = address.connect().await?;
    let mut screen = Screen::new(poller::poll(conn).await?.0);
    let mut refreshed = Instant::now();
    let mut results = poller::spawn(address);
    let failed = |error| Failure::unavailable(format!("the terminal can't be used: {error}"));
    let mut terminal = Terminal::enter().map_err(failed)?;
    let mut inputs = terminal::inputs().map_err(failed)?;
    loop {
        let (columns, lines) = terminal.size().map_err(failed)?;
        terminal.show(&screen.lines(columns, lines)).map_err(failed)?;
        tokio::select! {
            Some(result) = results.recv() => {
                screen.update(result);
                refreshed = Instant::now();
            }
            () = sleep_until(refreshed + MAX_AGE), if screen.is_up_to_date() => {
                screen.update(Err(format!("no refresh for more than {MAX_AGE:?}; still waiting for the server")));
            }
            input = inputs.recv() => match input {
                Some(Input::Event(Event::Key(key))) if is_quit_key(&key) => return Ok(exit_status::OK),
                Some(Input::Event(Event::Key(key))) => screen.scroll(key.code),
                // Other events, such as a resize of the terminal, only need the redraw at the top of the loop.
                Some(Input::Event(_)) => {}
                Some(Input::Quit) | None => return Ok(exit_status::OK),
            },
        }
    }
}

fn is_quit_key(key: &KeyEvent) -> bool {
    let is_ctrl_c = key.code == KeyCode::Char('c') && key.modifiers.contains(KeyModifiers::CONTROL);
    is_ctrl_c || matches!(key.code, KeyCode::Char('q') | KeyCode::Esc)
}
