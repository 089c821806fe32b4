//! Caches initialized data folders, because initializing a data folder takes longer than starting a server.

use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::Path;

use crate::commands::{CommandLine, Commands, Config, command_line};
use crate::programs;

/// Wraps the init command so that it runs only once per Cargo target folder. Later servers get a copy of the first
/// server's initial data folder.
pub(crate) fn with_cached_data(commands: Commands, config: &Config<'_>) -> Commands {
    // The file `.rustc_info.json` identifies Cargo's target folder.
    let Some(target) = programs::target_folders().find(|folder| folder.join(".rustc_info.json").is_file()) else {
        return commands;
    };
    let folder = target.join("data-folders");
    let cached = folder.join(format!("{:016x}", cache_key(&commands, config)));
    match (fs::create_dir_all(&folder), cached.to_str()) {
        (Ok(()), Some(cached)) => {
            Commands { init: cached_init_command(cached, &config.data(), commands.init), ..commands }
        }
        _ => commands,
    }
}

/// Hashes the inputs that determine the contents of a new data folder. One input is the init command. The others are
/// the size and modification time of each file that `init` or `serve` names, so upgrading the server changes the hash.
fn cache_key(commands: &Commands, config: &Config<'_>) -> u64 {
    let mut hasher = DefaultHasher::new();
    for word in &commands.init {
        word.replace(config.folder.name(), "").hash(&mut hasher);
    }
    for word in commands.init.iter().chain(&commands.serve) {
        if let Ok(file) = Path::new(word).metadata()
            && file.is_file()
        {
            (word, file.len(), file.modified().ok()).hash(&mut hasher);
        }
    }
    hasher.finish()
}

/// Returns a command that copies the folder `cached` to `data`. If there is no usable copy, the command runs `init`
/// instead and caches the result.
fn cached_init_command(cached: &str, data: &str, init: CommandLine) -> CommandLine {
    command_line([
        ["sh", "-c", include_str!("data_cache.sh"), "data_cache", cached, data].map(String::from).into(),
        init,
    ])
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;
    use std::process::Command;

    use super::*;

    struct Fixture {
        folder: tempfile::TempDir,
    }

    impl Fixture {
        fn new() -> Fixture {
            Fixture { folder: tempfile::tempdir().unwrap() }
        }

        fn path(&self, name: &str) -> PathBuf {
            self.folder.path().join(name)
        }

        /// Fills the folder `data` from the cache or with the shell script `init`, and returns whether that succeeded.
        /// The script receives the folder's path as `$0`.
        fn run_init(&self, data: &str, init: &str) -> bool {
            let data = self.path(data).to_str().unwrap().to_owned();
            let init = ["sh", "-c", init, &data].map(String::from).into();
            let words = cached_init_command(self.path("kept").to_str().unwrap(), &data, init);
            Command::new(&words[0]).args(&words[1..]).status().unwrap().success()
        }

        fn entries(&self, of: &str) -> Vec<String> {
            let entries = fs::read_dir(self.path(of)).unwrap();
            let mut names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect::<Vec<_>>();
            names.sort();
            names
        }
    }

    const INIT: &str = r#"mkdir "$0" && touch "$0/auto.cnf" "$0/ibdata1""#;

    #[test]
    fn data_folder_is_initialized_once_and_then_copied_without_the_server_uuid() {
        let fixture = Fixture::new();
        assert!(fixture.run_init("first", INIT));
        assert!(fixture.run_init("second", "exit 1"));
        assert_eq!(fixture.entries("first"), ["auto.cnf", "ibdata1"]);
        assert_eq!(fixture.entries("second"), ["ibdata1"]);
        assert_eq!(fixture.entries(""), ["first", "kept", "second"], "nothing else stays");
    }

    #[test]
    fn failed_initialization_is_not_cached() {
        let fixture = Fixture::new();
        assert!(!fixture.run_init("first", r#"mkdir "$0"; exit 1"#));
        assert!(fixture.run_init("second", INIT));
        assert_eq!(fixture.entries("second"), ["auto.cnf", "ibdata1"]);
    }

    #[test]
    fn initialization_succeeds_if_the_cache_cannot_be_written() {
        let fixture = Fixture::new();
        fs::write(fixture.path("kept"), "in the way").unwrap();
        assert!(fixture.run_init("first", INIT));
        assert_eq!(fixture.entries(""), ["first", "kept"]);
    }
}
