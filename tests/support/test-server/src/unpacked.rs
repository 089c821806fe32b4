//! Runs programs from packages that `tests/setup.sh` has unpacked. The packages' dependencies, including the C library,
//! are unpacked with them.

use std::path::{Path, PathBuf};
use std::{env, fs};

use crate::commands::CommandLine;
use crate::programs;

/// A folder of unpacked packages.
///
/// The programs in this folder run with the folder's own loader and libraries, because the system's versions may be
/// older or newer.
pub(crate) struct Unpacked {
    root: PathBuf,
    loader: CommandLine,
}

impl Unpacked {
    /// Looks for unpacked packages, first in the folder `elsewhere` if it is given, and then in the subfolder `name` of
    /// Cargo's target folder.
    pub(crate) fn find(name: &str, elsewhere: Option<PathBuf>) -> Option<Unpacked> {
        let usual = programs::target_folders().map(|target| target.join(name));
        elsewhere.into_iter().chain(usual).find_map(Self::at)
    }

    fn at(root: PathBuf) -> Option<Unpacked> {
        let root = root.canonicalize().ok()?;
        let libraries = library_folders(&root);
        let loader = libraries.iter().find_map(|folder| find_entry(folder, "ld-linux"))?;
        let path = env::join_paths(libraries).ok()?.into_string().ok()?;
        Some(Unpacked { root, loader: vec![text(loader), "--library-path".into(), path] })
    }

    /// Returns the command line that runs the unpacked program at `path`, or `None` if there is no such file.
    pub(crate) fn program(&self, path: &str) -> Option<CommandLine> {
        let program = self.path(path);
        program.is_file().then(|| self.loader.iter().cloned().chain([text(program)]).collect())
    }

    /// Returns the option `--name=path`, with `path` resolved inside the unpacked folder.
    pub(crate) fn option(&self, name: &str, path: &str) -> String {
        format!("--{name}={}", text(self.path(path)))
    }

    pub(crate) fn path(&self, path: &str) -> PathBuf {
        self.root.join(path)
    }
}

fn text(path: PathBuf) -> String {
    path.to_string_lossy().into_owned()
}

/// Returns the library folders that exist under `root`, including architecture-specific subfolders. Older and newer
/// packages keep their libraries in different folders.
fn library_folders(root: &Path) -> Vec<PathBuf> {
    ["usr/lib", "lib", "usr/lib64", "lib64"]
        .iter()
        .map(|folder| root.join(folder))
        .flat_map(|folder| find_entry(&folder, "linux-gnu").into_iter().chain([folder]))
        .filter(|folder| folder.is_dir())
        .collect()
}

/// Returns an entry of `folder` whose name contains `part`.
fn find_entry(folder: &Path, part: &str) -> Option<PathBuf> {
    let mut entries = fs::read_dir(folder).ok()?.flatten();
    entries.find(|entry| entry.file_name().to_string_lossy().contains(part)).map(|entry| entry.path())
}
