//! The commands that initialize and run a server, and the options that all products share.

use crate::folder::Folder;

/// One command line: the program, then its arguments.
pub(crate) type CommandLine = Vec<String>;

/// The commands that start a server. `init` fills the data folder and exits, and `serve` is the server itself.
pub(crate) struct Commands {
    pub(crate) init: CommandLine,
    pub(crate) serve: CommandLine,
}

impl Commands {
    /// Replaces `init` with a command that does nothing, for a restart on an existing data folder.
    pub(crate) fn without_init(self) -> Commands {
        Commands { init: vec!["true".into()], ..self }
    }
}

/// The configuration of one server, independent of its product.
pub(crate) struct Config<'a> {
    pub(crate) folder: &'a Folder,
    pub(crate) port: u16,
    pub(crate) options: &'a [String],
}

impl Config<'_> {
    pub(crate) fn socket(&self) -> String {
        format!("{}/socket", self.folder.name())
    }

    pub(crate) fn data(&self) -> String {
        format!("{}/data", self.folder.name())
    }

    /// Returns the options for both `init` and `serve`. These options turn off syncing to disk, because a test server's
    /// data need not survive a crash.
    pub(crate) fn common_options(&self) -> CommandLine {
        let folder = self.folder.name();
        let mut options = vec![
            format!("--datadir={}", self.data()),
            // A server deletes files in its `tmpdir` that look like leftovers, so two servers must not share that
            // folder.
            format!("--tmpdir={folder}"),
            "--innodb-buffer-pool-size=32M".into(),
            "--loose-innodb-flush-method=nosync".into(),
            "--innodb-doublewrite=OFF".into(),
            // Linux limits asynchronous I/O for the whole system (`fs.aio-max-nr`), and a few dozen servers reach that
            // limit.
            "--loose-innodb-use-native-aio=OFF".into(),
        ];
        if self.folder.is_owned_by_root() {
            options.push("--user=root".into());
        }
        options
    }

    /// Returns the options that only `serve` needs. The caller's options come last, because the server uses the last
    /// value of a repeated option.
    pub(crate) fn server_options(&self) -> CommandLine {
        let folder = self.folder.name();
        let mut options = vec![
            format!("--socket={folder}/socket"),
            format!("--pid-file={folder}/pid"),
            format!("--init-file={folder}/init.sql"),
            format!("--port={}", self.port),
            "--bind-address=127.0.0.1".into(),
            "--max-connections=500".into(),
            // On a busy machine, a client may stall in its handshake for longer than the default of 10 seconds.
            "--connect-timeout=60".into(),
            "--performance-schema=ON".into(),
            "--skip-log-bin".into(),
            "--innodb-flush-log-at-trx-commit=2".into(),
        ];
        options.extend_from_slice(self.options);
        options
    }
}

pub(crate) fn command_line(parts: impl IntoIterator<Item = CommandLine>) -> CommandLine {
    parts.into_iter().flatten().collect()
}
