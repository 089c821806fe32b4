//! Builds the command lines for a MySQL that `tests/setup.sh` has fetched, or for the system's MySQL.

use std::path::PathBuf;
use std::process::Command;
use std::{env, io};

use crate::commands::{CommandLine, Commands, Config, command_line};
use crate::product::Product;
use crate::programs;
use crate::unpacked::Unpacked;

pub(crate) fn commands(product: Product, config: &Config<'_>) -> io::Result<Commands> {
    let mysqld = match product.folder() {
        Some(name) => from_conda(name).ok_or("no such MySQL here: run `tests/run --all-servers` once, which fetches it"),
        None => unpacked().or_else(installed).ok_or(
            "no MySQL server here (MariaDB's `mysqld` is none): run `tests/run` once, which fetches one, or put one on PATH",
        ),
    };
    let mysqld = mysqld.map_err(|text| io::Error::new(io::ErrorKind::NotFound, text))?;
    let small_redo_log = || vec!["--loose-innodb-redo-log-capacity=16M".into()];
    let server_only = vec!["--loose-mysqlx=OFF".into(), "--secure-file-priv=".into()];
    // MySQL 5.7 needs these options to match the defaults of later releases.
    let newer_defaults = match product {
        Product::MySql5_7 => vec![
            "--performance-schema-instrument=wait/lock/metadata/sql/mdl=ON".into(),
            "--character-set-server=utf8mb4".into(),
        ],
        _ => Vec::new(),
    };

    Ok(Commands {
        init: command_line([
            mysqld.clone(),
            config.common_options(),
            small_redo_log(),
            vec!["--initialize-insecure".into()],
        ]),
        serve: command_line([
            mysqld,
            config.common_options(),
            newer_defaults,
            config.server_options(),
            small_redo_log(),
            server_only,
        ]),
    })
}

fn from_conda(name: &str) -> Option<CommandLine> {
    let root =
        programs::target_folders().map(|target| target.join(name)).find(|root| root.join("bin/mysqld").exists())?;
    let root = root.display();
    Some(vec![
        format!("{root}/bin/mysqld"),
        "--no-defaults".into(),
        format!("--basedir={root}"),
        format!("--lc-messages-dir={root}/share/mysql"),
        format!("--plugin-dir={root}/lib/plugin"),
    ])
}

fn unpacked() -> Option<CommandLine> {
    let root = Unpacked::find("mysql-server", env::var_os("MYSQL_ROOT_DIR").map(PathBuf::from))?;
    let options = vec![
        "--no-defaults".into(),
        root.option("lc-messages-dir", "usr/share/mysql"),
        root.option("character-sets-dir", "usr/share/mysql/charsets"),
        root.option("plugin-dir", "usr/lib/mysql/plugin"),
    ];
    Some(command_line([root.program("usr/sbin/mysqld")?, options]))
}

/// Returns the command for the system's `mysqld`. MariaDB also installs a program with that name, so this returns
/// `None` unless the program really is MySQL.
fn installed() -> Option<CommandLine> {
    let program = programs::find("mysqld")?;
    let output = Command::new(&program).args(["--no-defaults", "--version"]).output().ok()?;
    let version = String::from_utf8_lossy(&output.stdout);
    (output.status.success() && Product::of_version(&version) == Product::MySql)
        .then(|| vec![program.to_string_lossy().into_owned(), "--no-defaults".into()])
}
