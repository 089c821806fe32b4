//! Tests `named-lock man` and `named-lock completions`, and that the guides name only options that exist.

use std::{fs, path::PathBuf, process::Command};

use testkit::program::Program;

use crate::fixture::*;

#[test]
fn each_subcommand_has_a_manual_page_and_exit_statuses_are_documented() {
    for subcommand in SUBCOMMANDS {
        let page = finish(bare_tool(&["man", subcommand]));
        assert_eq!((page.status, &*page.stderr), (0, ""), "{subcommand}");
        assert!(page.stdout.contains(&format!(".TH named-lock-{subcommand} 1")), "{}", page.stdout);
    }
    let page = finish(bare_tool(&["man"])).stdout;
    assert!(page.contains("Exit status") && page.contains("named\\-lock\\-run(1)"), "{page}");
    assert!(finish(bare_tool(&["man", "run"])).stdout.contains(" 76  has run, but the lock was lost"));
    let refused = finish(bare_tool(&["man", "wrong"]));
    assert_eq!(refused.status, 64);
    assert_one_message(&refused.stderr, "there is no command `wrong`");
}

#[test]
fn completions_are_generated_for_each_shell_and_load_in_bash() {
    for shell in ["bash", "elvish", "fish", "powershell", "zsh"] {
        let script = finish(bare_tool(&["completions", shell]));
        assert_eq!((script.status, &*script.stderr), (0, ""), "{shell}");
        assert!(script.stdout.contains("conflict-exit-code"), "{shell}");
    }
    let script = "source <(\"$0\" completions bash) && complete -p named-lock";
    let mut bash = Command::new("bash");
    bash.args(["-c", script, env!("CARGO_BIN_EXE_named-lock")]);
    let read = Program::start(&mut bash).finish();
    assert_eq!(read.status, 0, "{}", read.stderr);
}

/// The options of flock, timeout, openssl and mariadb-backup that the manual names on their own.
const OPTIONS_OF_OTHER_PROGRAMS: [&str; 4] = ["-u", "--foreground", "-extfile", "--ftwrl-wait-threshold"];

/// Returns the words of `text` that look like options, without any `=VALUE`.
fn options_in(text: &str) -> impl Iterator<Item = &str> {
    let words = text.split(|c: char| c.is_whitespace() || ",=[]\"'".contains(c));
    words.filter(|word| word.starts_with('-') && word.trim_start_matches('-').starts_with(char::is_alphabetic))
}

/// Returns the README and the guides, except for the page on verification, whose options are those of Cargo.
fn pages() -> Vec<PathBuf> {
    let files = fs::read_dir("docs").unwrap().map(|entry| entry.unwrap().path()).chain(["README.md".into()]);
    files.filter(|file| file.extension() == Some("md".as_ref()) && !file.ends_with("verification.md")).collect()
}

#[test]
fn the_program_has_every_option_that_the_manual_gives_it() {
    let help = SUBCOMMANDS.map(|name| (name, finish(bare_tool(&[name, "--help"])).stdout));
    let all_help: String = help.iter().map(|(_, text)| text.as_str()).collect();
    let (mut checked, mut unknown) = (0, Vec::new());
    for page in pages() {
        let text = fs::read_to_string(&page).unwrap().replace("\\\n", " ");
        // Every second piece between backticks is code, both inline and in a fenced block.
        for code in text.split('`').skip(1).step_by(2).flat_map(str::lines) {
            // Check a call against the help of its subcommand, and options on their own against all help texts.
            let mut checks = Vec::from_iter(code.starts_with('-').then_some((code, &all_help)));
            for call in [code].into_iter().chain(code.split("named-lock").skip(1)) {
                let subcommand = call.split(|c: char| !c.is_alphabetic()).find(|word| !word.is_empty());
                checks.extend(help.iter().filter(|(name, _)| subcommand == Some(name)).map(|(_, help)| (call, help)));
            }
            for (words, help) in checks {
                for option in options_in(words).filter(|option| !OPTIONS_OF_OTHER_PROGRAMS.contains(option)) {
                    checked += 1;
                    if !options_in(help).any(|known| known == option) {
                        unknown.push(format!("{}: {option} in `{code}`", page.display()));
                    }
                }
            }
        }
    }
    assert!(checked > 100 && unknown.is_empty(), "{checked} options were checked: {unknown:#?}");
}
