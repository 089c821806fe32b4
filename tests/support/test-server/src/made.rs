//! Data folders that were made before. Making one costs more than the start of its server.

use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::Path;

use crate::programs;
use crate::recipe::{CommandLine, Recipe, Setting, command_line};

/// The recipe, with a data folder that is made once for all servers of this build and copied from then on.
pub(crate) fn once(recipe: Recipe, setting: &Setting<'_>) -> Recipe {
    // Cargo has this file in a target folder.
    let Some(target) = programs::target_folders().find(|folder| folder.join(".rustc_info.json").is_file()) else {
        return recipe;
    };
    let folder = target.join("data-folders");
    let kept = folder.join(format!("{:016x}", key(&recipe, setting)));
    match (fs::create_dir_all(&folder), kept.to_str()) {
        (Ok(()), Some(kept)) => Recipe { init: filling(kept, &setting.data(), recipe.init), ..recipe },
        _ => recipe,
    }
}

/// The same for what makes the same: the command, and the files that both commands name, which an upgrade replaces.
fn key(recipe: &Recipe, setting: &Setting<'_>) -> u64 {
    let mut key = DefaultHasher::new();
    for word in &recipe.init {
        word.replace(setting.folder.name(), "").hash(&mut key);
    }
    for word in recipe.init.iter().chain(&recipe.serve) {
        if let Ok(file) = Path::new(word).metadata()
            && file.is_file()
        {
            (word, file.len(), file.modified().ok()).hash(&mut key);
        }
    }
    key.finish()
}

fn filling(kept: &str, data: &str, init: CommandLine) -> CommandLine {
    command_line([["sh", "-c", include_str!("made.sh"), "made", kept, data].map(String::from).into(), init])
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

        /// Whether the folder `data` could be filled by this script, which gets its path as `$0`.
        fn fills(&self, data: &str, init: &str) -> bool {
            let data = self.path(data).to_str().unwrap().to_owned();
            let init = ["sh", "-c", init, &data].map(String::from).into();
            let words = filling(self.path("kept").to_str().unwrap(), &data, init);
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
    fn a_folder_is_made_once_and_copied_without_the_servers_name() {
        let fixture = Fixture::new();
        assert!(fixture.fills("first", INIT));
        assert!(fixture.fills("second", "exit 1"));
        assert_eq!(fixture.entries("first"), ["auto.cnf", "ibdata1"]);
        assert_eq!(fixture.entries("second"), ["ibdata1"]);
        assert_eq!(fixture.entries(""), ["first", "kept", "second"], "nothing else stays");
    }

    #[test]
    fn a_folder_that_cannot_be_made_is_not_kept() {
        let fixture = Fixture::new();
        assert!(!fixture.fills("first", r#"mkdir "$0"; exit 1"#));
        assert!(fixture.fills("second", INIT));
        assert_eq!(fixture.entries("second"), ["auto.cnf", "ibdata1"]);
    }

    #[test]
    fn a_copy_that_cannot_be_kept_is_no_failure() {
        let fixture = Fixture::new();
        fs::write(fixture.path("kept"), "in the way").unwrap();
        assert!(fixture.fills("first", INIT));
        assert_eq!(fixture.entries(""), ["first", "kept"]);
    }
}
