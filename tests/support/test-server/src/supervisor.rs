//! Runs a server, and kills it as soon as this process ends.

use std::io::{BufRead, BufReader, Read};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use std::{io, thread};

use crate::commands::Commands;
use crate::folder::Folder;

/// The time limit for initializing a data folder. Initialization normally takes seconds, but has taken more than two
/// minutes at a load average of 50.
const INIT_LIMIT: Duration = Duration::from_mins(10);

/// A small shell process that owns one server and its folder.
///
/// The supervisor is a separate process, because a thread or a destructor could not clean up after the test process
/// gets `kill -9`. The supervisor reads from a pipe that the test process holds open. When the pipe closes, the
/// supervisor kills the server and removes the folder. The supervisor runs in its own process group, so that a Ctrl-C
/// for the test process reaches neither the supervisor nor the server.
pub(crate) struct Supervisor {
    process: Child,
    server: Mutex<Receiver<u32>>,
}

impl Supervisor {
    /// Starts the supervisor, which is then responsible for removing `folder`.
    pub(crate) fn start(folder: &Folder, commands: &Commands) -> io::Result<Supervisor> {
        let mut process = Command::new("/bin/sh")
            .args(["-c", include_str!("supervisor.sh"), "supervisor"])
            .env("FOLDER", folder.name())
            .env("INIT", quoted(&commands.init))
            .env("SERVE", quoted(&commands.serve))
            .current_dir("/")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .process_group(0)
            .spawn()?;

        let mut output = BufReader::new(process.stdout.take().expect("stdout is piped"));
        let (sender, server) = channel();
        thread::spawn(move || {
            let mut line = String::new();
            let _ = output.read_line(&mut line);
            if let Ok(pid) = line.trim().parse() {
                let _ = sender.send(pid);
            }
            // The output ends when the server exits. Dropping the sender then reports that exit to the receiver.
            let _ = output.read_to_end(&mut Vec::new());
            drop(sender);
        });
        Ok(Supervisor { process, server: Mutex::new(server) })
    }

    /// Waits until the data folder is initialized, and returns the server's process id.
    pub(crate) fn server_pid(&self) -> io::Result<u32> {
        self.next_event_within(INIT_LIMIT).map_err(|error| match error {
            RecvTimeoutError::Timeout => io::Error::other("making the data folder takes too long"),
            RecvTimeoutError::Disconnected => io::Error::other("the data folder can't be made"),
        })
    }

    /// Waits up to `limit` for the server to exit, and returns whether it has.
    pub(crate) fn server_ends_within(&self, limit: Duration) -> bool {
        self.next_event_within(limit) == Err(RecvTimeoutError::Disconnected)
    }

    /// Waits for the supervisor's next event. The first event is the server's process id. The second is `Disconnected`,
    /// which means that the server has exited.
    fn next_event_within(&self, limit: Duration) -> Result<u32, RecvTimeoutError> {
        self.server.lock().unwrap_or_else(PoisonError::into_inner).recv_timeout(limit)
    }
}

impl Drop for Supervisor {
    fn drop(&mut self) {
        // `wait` first closes the supervisor's standard input. The supervisor then kills the server and exits.
        let _ = self.process.wait();
    }
}

/// Joins the words of a command line into one string, quoted for the shell.
fn quoted(command_line: &[String]) -> String {
    let words = command_line.iter().map(|word| format!("'{}'", word.replace('\'', r"'\''")));
    words.collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoted_arguments_pass_through_the_shell_unchanged() {
        let words = ["printf", "<%s>", "it's", "a b", "$HOME `x` \"y\" \\", "", "ä*"].map(String::from);
        let output = Command::new("sh").args(["-c", &quoted(&words)]).output().unwrap();
        assert_eq!(String::from_utf8(output.stdout).unwrap(), "<it's><a b><$HOME `x` \"y\" \\><><ä*>");
    }
}
