//! Works out which server to use and how to log in, and opens connections. The user guide is `docs/cli-server.md`.
//!
//! [`ServerOptions::address`] combines these sources into an [`Address`]:
//!
//! - The URL comes from `--url`, from an application's `.env` file (`env_file`), or from the variable `DATABASE_URL`.
//!   The module `url` translates the URL for the driver (mysql_async). The module `tls` handles the URL's TLS
//!   parameters.
//! - A MySQL option file (`option_file`) supplies the settings that the URL leaves out. The module `include` finds the
//!   files that it includes.
//! - `text_file` reads and decodes each of these files, and also a password file.
//! - The operating system supplies the default user name and socket (`system`).
//!
//! The module `connect` opens connections to an `Address`. The module `password` chooses the password for each login,
//! because a password file may change while the program runs. The module `challenge` works around a driver bug that
//! makes some logins fail.

mod challenge;
mod connect;
mod env_file;
mod include;
mod option_file;
mod password;
mod system;
mod text_file;
mod tls;
mod url;

use std::{
    collections::HashSet,
    env,
    ffi::OsString,
    io::ErrorKind,
    path::{Path, PathBuf},
};

use clap::Args;
use mysql_async::Opts;

pub use self::{
    connect::{Cause, ConnectError, RESPONSE_LIMIT, random_up_to, with_response_limit},
    url::Address,
};
use self::{option_file::ClientOptions, text_file::Setting};
use crate::failure::Failure;

const NO_SERVER: &str = "no server is named: give --url, or set DATABASE_URL, such as mysql://user@host/database";
// This message does not quote the invalid argument, which may be a URL with a password.
const NO_NODE: &str =
    "give each node as NAME=URL, with no `:` or `/` in the name, such as --node db-1=mysql://user@host/database";

#[derive(Args)]
pub struct ServerOptions {
    /// The server's URL, such as mysql://user:password@host:3306/database. ps(1) shows a password in this option until
    /// the program has started. To avoid that, use DATABASE_URL, a file or --ask-password [env: DATABASE_URL]
    #[arg(long, help_heading = "Server")]
    url: Option<String>,

    /// Read DATABASE_URL from this file, such as an application's .env, instead of from the environment
    #[arg(long, value_name = "FILE", conflicts_with = "url", help_heading = "Server")]
    env_file: Option<PathBuf>,

    #[command(flatten)]
    credentials: Credentials,
}

#[derive(Args)]
pub struct Credentials {
    /// A MySQL option file, such as ~/.my.cnf. Its client groups, such as `[client]`, supply the settings that the URL
    /// leaves out. If there is no URL, they supply the whole address
    #[arg(long, value_name = "FILE", help_heading = "Server")]
    defaults_file: Option<PathBuf>,

    /// Read the password from the first line of this file. The file is read again for each new connection
    #[arg(long, value_name = "FILE", conflicts_with = "ask_password", help_heading = "Server")]
    password_file: Option<PathBuf>,

    /// Ask for the password on the terminal
    #[arg(long, help_heading = "Server")]
    ask_password: bool,
}

/// A node of a quorum.
pub struct Node {
    pub name: String,
    pub address: Address,
}

impl ServerOptions {
    /// Builds the server's address. Reads the files that the options name, and prompts for the password if
    /// `--ask-password` is given.
    pub fn address(&self) -> Result<Address, Failure> {
        let url = self.url()?;
        let defaults = self.credentials.defaults()?;
        // Don't default to localhost, because each machine could then use its own server, and its locks would not
        // exclude other machines. The exception is an option file that names no host, because any MySQL client reads
        // that file as meaning localhost. That exception does not apply if the URL is empty, because an empty URL is
        // more likely a variable that was not filled in.
        let has_fallback = defaults.names_server() || (url.is_none() && self.credentials.defaults_file.is_some());
        let url = url.filter(|url| !url.value.is_empty());
        if url.is_none() && !has_fallback {
            return Err(Failure::usage(NO_SERVER));
        }
        // Get the password before building the address, because having a password can decide between TCP and a socket.
        let password = self.credentials.password()?;
        let defaults = defaults.with_password(password.clone());
        let address = address(url.as_ref(), &defaults)?;
        let is_inherited = self.url.is_none() && self.env_file.is_none();
        if is_inherited && url.is_some() && defaults.names_server() {
            refuse_other_server(&address, &defaults)?;
        }
        address.passwords().file.clone_from(&self.credentials.password_file);
        Ok(address.with_password_override(password))
    }

    pub fn has_password_file(&self) -> bool {
        self.credentials.password_file.as_deref().is_some_and(Path::is_file)
    }

    fn url(&self) -> Result<Option<Setting>, Failure> {
        if let Some(path) = &self.env_file {
            return env_file::database_url(path).map(Some);
        }
        let url = self.url.clone().map(Ok).or_else(|| env::var_os("DATABASE_URL").map(OsString::into_string));
        let url = url.transpose().map_err(|_| Failure::usage("the environment variable DATABASE_URL is not UTF-8"))?;
        Ok(url.map(|value| Setting { value, source: "the URL".into() }))
    }
}

/// Fails unless `inherited`, the address from the variable `DATABASE_URL`, is a server that the option file names. The
/// variable may be meant for another program, so we can't tell which of two servers the user wants.
fn refuse_other_server(inherited: &Address, file: &ClientOptions) -> Result<(), Failure> {
    let named =
        Address::new(None, file).map_err(|why| Failure::usage(format!("the option file is not valid: {why}")))?;
    let (used_opts, named_opts) = (inherited.opts(), named.opts());
    let host = |opts: &Opts| opts.ip_or_hostname().to_lowercase().replace("localhost", "127.0.0.1");
    let is_same = match used_opts.socket() {
        Some(socket) => named_opts.socket() == Some(socket),
        // A file with a socket can also stand for a TCP address, but only if it has a port too.
        None if file.get("socket").is_some() && file.get("port").is_none() && named_opts.socket().is_some() => false,
        None => {
            let fits_any_host = file.get("host").or(file.get("socket")).is_none();
            used_opts.tcp_port() == named_opts.tcp_port() && (fits_any_host || host(&used_opts) == host(&named_opts))
        }
    };
    is_same.ok_or_else(|| {
        Failure::usage(format!(
            "DATABASE_URL names the server {}, but the option file names {}; unset the variable to use the file's \
             server, or add `--url \"$DATABASE_URL\"` to use the variable's",
            inherited.display_name, named.display_name
        ))
    })
}

/// Parses the `NAME=URL` arguments of `--node`. If `credentials` supplies a password, all nodes use that password.
pub fn nodes(given: &[String], credentials: &Credentials) -> Result<Vec<Node>, Failure> {
    // Skip the empty entries that consecutive spaces produce. Reject a name that contains `:` or `/`, because the
    // argument is then probably a bare URL, and the `=` belongs to one of its parameters.
    let split = given
        .iter()
        .filter(|given| !given.is_empty())
        .map(|given| given.split_once('=').filter(|(name, _)| !name.contains([':', '/'])));
    let split = split.collect::<Option<Vec<_>>>().ok_or_else(|| Failure::usage(NO_NODE))?;
    if split.len() < 3 {
        return Err(Failure::usage(format!("a quorum has three nodes or more, not {}", split.len())));
    }
    let mut names = HashSet::new();
    if let Some((name, _)) = split.iter().find(|(name, _)| !names.insert(name)) {
        return Err(Failure::usage(format!("two nodes have the name `{name}`: give each node its own")));
    }
    let (defaults, password) = (credentials.defaults()?, credentials.password()?);
    let defaults = defaults.with_password(password.clone());
    let urls = split.iter().map(|&(name, url)| Setting { value: url.into(), source: format!("the node `{name}`") });
    let addresses = urls.map(|url| address(Some(&url), &defaults)).collect::<Result<Vec<_>, _>>()?;
    let names = split.into_iter().map(|(name, _)| name.to_owned());
    let nodes = names.zip(addresses);
    Ok(nodes.map(|(name, address)| Node { name, address: address.with_password_override(password.clone()) }).collect())
}

/// Builds an address and reads its TLS files. Fails if Diesel would connect elsewhere.
fn address(url: Option<&Setting>, defaults: &ClientOptions) -> Result<Address, Failure> {
    let what = if url.is_some() { "URL" } else { "address" };
    let invalid = |why| Failure::usage(format!("the {what} of the server is not valid: {why}"));
    let mut address = Address::new(url, defaults).map_err(invalid)?;
    address.refuse_garbled(defaults)?;
    if let Some(tls) = address.opts().ssl_opts() {
        defaults.refuse_unsupported_tls()?;
        let tls = address.tls.read_files(tls.clone()).map_err(|why| {
            Failure::usage(format!("can't read a TLS file for the server at {}: {why}", address.display_name))
        })?;
        address.opts = address.opts.ssl_opts(tls);
    }
    if let (Some(Setting { source, .. }), Some(host)) = (url, &address.bypassed_host) {
        return Err(Failure::usage(format!(
            "{source} names both the host {host} and the socket {}, and Diesel would ignore the socket; remove \
             `unix_socket`, or change the host to `localhost`",
            address.display_name
        )));
    }
    Ok(address)
}

impl Credentials {
    fn defaults(&self) -> Result<ClientOptions, Failure> {
        Ok(self.defaults_file.as_deref().map(ClientOptions::read).transpose()?.unwrap_or_default())
    }

    fn password(&self) -> Result<Option<Setting>, Failure> {
        if let Some(path) = &self.password_file {
            return password::read(path).map(Some);
        }
        if self.ask_password {
            let value = rpassword::prompt_password("Password: ").map_err(|error| match error.kind() {
                ErrorKind::UnexpectedEof => Failure::usage("no password was entered: type it, and then press Enter"),
                _ => Failure::usage(format!("there is no terminal to ask for the password: {error}")),
            })?;
            return Ok(Some(Setting { value, source: "the prompt".into() }));
        }
        Ok(None)
    }
}
