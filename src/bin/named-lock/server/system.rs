//! Finds the default socket, the user name and the home directory, which the `mariadb` and `mysql` clients also take
//! from the operating system.

use std::{env, fs, path::Path};

use rustix::process::geteuid;

/// The default socket paths of Debian, Red Hat and SUSE. `/tmp/mysql.sock` is left out, because any user could create
/// that socket and collect passwords.
const SOCKETS: [&str; 3] = ["/run/mysqld/mysqld.sock", "/var/lib/mysql/mysql.sock", "/run/mysql/mysql.sock"];

pub fn socket() -> Option<String> {
    variable("MYSQL_UNIX_PORT").or_else(|| SOCKETS.into_iter().find(|path| Path::new(path).exists()).map(Into::into))
}

/// Returns the login name of the effective user. Tries `/etc/passwd` first, because services and containers often have
/// neither `USER` nor `LOGNAME` set.
pub fn user() -> Option<String> {
    let (id, accounts) = (geteuid().as_raw().to_string(), fs::read_to_string("/etc/passwd").unwrap_or_default());
    let account = accounts.lines().find(|line| line.split(':').nth(2) == Some(&id));
    account.and_then(|line| line.split(':').next()).map(Into::into).or(variable("USER")).or(variable("LOGNAME"))
}

pub fn home() -> Option<String> {
    variable("HOME")
}

fn variable(name: &str) -> Option<String> {
    env::var(name).ok().filter(|value| !value.is_empty())
}
