//! The subcommand `break`, which kills the session that holds a lock.

use std::io::{self, IsTerminal, Write};

use diesel_named_lock::{
    SessionInfo,
    nonblocking::operator::{holder, kill_holder},
};

use crate::{
    exit_status, failure::Failure, free::describe_free_lock, holder::describe_running_keys, options::BreakOptions,
    output::print_line,
};

pub async fn break_lock(options: &BreakOptions) -> Result<u8, Failure> {
    if !options.yes && !io::stdin().is_terminal() {
        return Err(Failure::usage("confirmation needs a terminal: run `break` with --yes"));
    }
    let name = &options.name;
    let address = options.server.address()?;
    let mut conn = address.connect().await?;
    let Some(session) = holder(&mut conn, name).await.map_err(Failure::unavailable)? else {
        let mut parts = vec![describe_free_lock(&mut conn, name).await?];
        parts.extend(describe_running_keys(conn, name).await);
        return nothing_done(&parts.join("; "));
    };
    if !options.yes {
        if !ask_confirmation(&session)? {
            return nothing_done("nothing was done");
        }
        // Reconnect, because the server may have closed the idle connection while we waited for the user's
        // confirmation.
        conn = address.connect().await?;
    }
    // Kill only the session that we found above. Another session may have acquired the lock in the meantime.
    if !kill_holder(&mut conn, name, session.connection_id).await.map_err(Failure::unavailable)? {
        return nothing_done(&format!("connection {} no longer holds `{name}`", session.connection_id));
    }
    print_line(&format!("killed {session}"))?;
    Ok(exit_status::OK)
}

fn nothing_done(why: &str) -> Result<u8, Failure> {
    print_line(why)?;
    Ok(exit_status::NEGATIVE_RESULT)
}

fn ask_confirmation(holder: &SessionInfo) -> Result<bool, Failure> {
    let mut terminal = io::stderr();
    let mut response = String::new();
    write!(
        terminal,
        "held by {holder}\nKill that session? Its program keeps running, and may overlap with the next holder. [y/N] "
    )
    .and_then(|()| terminal.flush())
    .and_then(|()| io::stdin().read_line(&mut response))
    .map_err(|error| Failure::usage(format!("could not read the confirmation: {error}")))?;
    Ok(["y", "yes"].contains(&response.trim().to_lowercase().as_str()))
}
