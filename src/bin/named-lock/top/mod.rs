//! `top`.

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

/// Older rows are marked. The query is not cancelled, because a slow server's list would then never arrive.
const MAX_AGE: Duration = Duration::from_secs(10);

pub async fn top(server: &ServerOptions) -> Result<u8, Failure> {
    if !io::stdout().is_terminal() {
        return Err(Failure::usage("`top` needs a terminal: `named-lock list` prints the locks once"));
    }
    let address = server.address()?;
    // What goes wrong at the start is told without a screen.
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
                // Its size, for one, has changed.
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
