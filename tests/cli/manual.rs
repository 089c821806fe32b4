//! Tests `named-lock man` and `named-lock completions`.

use std::process::Command;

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
