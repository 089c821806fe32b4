//! Builds the command lines for the system's MariaDB, or for another release that `tests/setup.sh` has unpacked.

use std::io;
use std::path::{Path, PathBuf};

use crate::commands::{CommandLine, Commands, Config, command_line};
use crate::product::Product;
use crate::programs;
use crate::unpacked::Unpacked;

pub(crate) fn commands(product: Product, config: &Config<'_>) -> io::Result<Commands> {
    match product.folder() {
        Some(name) => unpacked(name, config),
        None => installed(config),
    }
}

fn installed(config: &Config<'_>) -> io::Result<Commands> {
    let find = |name| {
        let program = programs::find(name).map(|program| vec![program.to_string_lossy().into_owned()]);
        program.ok_or_else(|| {
            not_found(format!("the tests need a MariaDB server, and there is no `{name}` here: run `tests/run` once, or install the packages mariadb-server-core and mariadb-client-core"))
        })
    };
    let install = vec!["--auth-root-authentication-method=normal".into(), "--skip-test-db".into()];
    let plugins = find_in_extras("usr/lib/mysql/plugin").map(|folder| format!("--plugin-dir={}", folder.display()));

    Ok(Commands {
        init: command_line([
            find("mariadb-install-db")?,
            no_defaults(),
            install,
            config.common_options(),
            small_redo_log(),
        ]),
        serve: command_line([
            find("mariadbd")?,
            no_defaults(),
            plugins.into_iter().collect(),
            config.common_options(),
            config.server_options(),
            small_redo_log(),
        ]),
    })
}

fn unpacked(name: &str, config: &Config<'_>) -> io::Result<Commands> {
    let no_server =
        || not_found(format!("no MariaDB in target/{name}: run `tests/run --all-servers` once, which fetches it"));
    let root = Unpacked::find(name, None).ok_or_else(no_server)?;
    let share = ["usr/share/mariadb", "usr/share/mysql"].into_iter().find(|share| root.path(share).is_dir());
    let share = share.ok_or_else(no_server)?;
    let options = vec![
        root.option("basedir", "usr"),
        root.option("lc-messages-dir", share),
        root.option("character-sets-dir", &format!("{share}/charsets")),
        root.option("plugin-dir", "usr/lib/mysql/plugin"),
    ];
    let mariadbd = root.program("usr/sbin/mariadbd").ok_or_else(no_server)?;
    let mariadbd = command_line([mariadbd, no_defaults(), options, config.common_options(), small_redo_log()]);
    let shell = ["sh", "-c", include_str!("bootstrap.sh"), "bootstrap"].map(String::from);
    let folders = vec![root.path(share).to_string_lossy().into_owned(), config.data()];

    Ok(Commands {
        init: command_line([shell.into(), folders, mariadbd.clone()]),
        serve: command_line([mariadbd, config.server_options()]),
    })
}

fn no_defaults() -> CommandLine {
    vec!["--no-defaults".into()]
}

fn small_redo_log() -> CommandLine {
    vec!["--innodb-log-file-size=16M".into()]
}

/// Returns the path of the Galera library for the [product under test](Product::wanted), to be passed to
/// `--wsrep-provider`.
///
/// # Errors
///
/// Fails if the library is not installed. The message says how to get it.
pub fn galera_library() -> io::Result<PathBuf> {
    let library = "usr/lib/galera/libgalera_smm.so";
    let found = match Product::wanted().folder() {
        Some(name) => Unpacked::find(name, None).map(|root| root.path(library)).filter(|file| file.is_file()),
        None => find_in_extras(library).or_else(|| Some(Path::new("/").join(library)).filter(|file| file.is_file())),
    };
    found.ok_or_else(|| {
        not_found("no Galera here: run `tests/run` once, which fetches it, or install the package galera-4")
    })
}

/// Looks for `path` among the plugins and Galera files that `tests/setup.sh` has unpacked. The package
/// `mariadb-server-core` doesn't include these files.
fn find_in_extras(path: &str) -> Option<PathBuf> {
    programs::target_folders().map(|target| target.join("mariadb-extras").join(path)).find(|path| path.exists())
}

fn not_found(what: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, what.into())
}
