//! Builds the examples and starts them as processes.

use std::{
    env,
    path::{Path, PathBuf},
    process::Command,
    sync::LazyLock,
};

use testkit::common::server;

pub use testkit::program::Program;

/// Returns a command that runs the example `name` against the test server.
pub fn example(name: &str) -> Command {
    // If the tests run in the background or under nohup, they ignore some signals, and child processes would ignore
    // those signals too. `--default-signal` restores the default handling.
    let mut command = Command::new("env");
    command.arg("--default-signal").arg(folder().join(name)).env("DATABASE_URL", server().url());
    command
}

/// Returns the folder with the compiled examples. The first call builds them, because `cargo test --test examples` does
/// not.
fn folder() -> &'static PathBuf {
    static FOLDER: LazyLock<PathBuf> = LazyLock::new(|| {
        let release = if cfg!(debug_assertions) { None } else { Some("--release") };
        let mut build = Command::new(env!("CARGO"));
        // Remove the variables that Cargo sets for a test. Otherwise Cargo would rerun the build scripts that read
        // these variables, such as `ring`'s. Many crates would then be rebuilt, both now and in the next build without
        // these variables.
        for (variable, _) in env::vars_os() {
            let is_of = |prefix| variable.to_str().is_some_and(|name| name.starts_with(prefix));
            if is_of("CARGO_PKG_") || is_of("CARGO_MANIFEST_") || is_of("CARGO_CFG_") {
                build.env_remove(variable);
            }
        }
        let built =
            build.args(["build", "--quiet", "--examples", "--all-features"]).args(release).status().expect("cargo");
        assert!(built.success(), "the examples don't build");
        let profile = if release.is_some() { "release" } else { "debug" };
        Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name(profile).join("examples")
    });
    &FOLDER
}
