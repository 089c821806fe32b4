//! Locates the server's programs, and finds Cargo's target folder.

use std::env;
use std::path::{Path, PathBuf};

/// Searches for a program in `PATH`, and then in the usual folders for server programs. The second search is needed
/// because only root has `sbin` in its `PATH`.
pub(crate) fn find(name: &str) -> Option<PathBuf> {
    let path = env::var_os("PATH").unwrap_or_default();
    env::split_paths(&path)
        .chain(["/usr/sbin", "/usr/local/sbin", "/usr/bin"].map(PathBuf::from))
        .map(|folder| folder.join(name))
        .find(|file| file.is_file())
}

/// Returns the candidates for Cargo's target folder. `tests/setup.sh` unpacks servers into the target folder.
pub(crate) fn target_folders() -> impl Iterator<Item = PathBuf> {
    let program = env::current_exe().unwrap_or_default();
    let ancestors = program.ancestors().skip(1).map(Path::to_owned).collect::<Vec<_>>();
    // A doc test runs from a temporary folder, so the target folder is not among the ancestors of its executable.
    let configured = env::var_os("CARGO_TARGET_DIR").map(PathBuf::from);
    let usual = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../target");
    ancestors.into_iter().chain(configured).chain([usual])
}
