//! Reads the groups that apply to all clients, such as `[client]`, from a MySQL or MariaDB option file.

use std::{collections::HashMap, path::Path};

use super::{
    include::{self, included_files},
    system,
    text_file::{MAX_BYTES, MAX_MIB, NOT_UTF8, Setting, TextFile, is_garbled},
    tls::{Mode, Tls},
};
use crate::failure::Failure;

const GROUPS: [&str; 3] = ["client", "client-server", "client-mariadb"];

/// The maximum nesting of `!include`. The limit stops the recursion if files include each other.
const MAX_DEPTH: usize = 10;

/// The maximum number of files to read. A file that is included twice counts twice.
const MAX_FILES: usize = 1000;

/// The supported options that select the server, the account and the database.
const LOGIN_OPTIONS: [&str; 7] = ["host", "port", "socket", "protocol", "user", "password", "database"];

/// The supported options whose names begin with `ssl`. An unknown `ssl` option is an error, because it may be misspelt.
const TLS_OPTIONS: [&str; 7] =
    ["ssl", "ssl_mode", "ssl_ca", "ssl_cert", "ssl_key", "ssl_cipher", "ssl_verify_server_cert"];

/// The options that ask for a check of the server's certificate that this program can't perform.
const UNSUPPORTED_TLS_OPTIONS: [&str; 3] = ["ssl_capath", "ssl_crl", "ssl_crlpath"];

#[derive(Default)]
pub struct ClientOptions {
    /// The last value of each option, keyed by its name with `-` replaced by `_`. A boolean option such as `ssl` may
    /// have an empty value.
    values: HashMap<String, Setting>,
    /// Whether at least one of the [`GROUPS`] was found.
    has_group: bool,
    files_read: usize,
    bytes_read: usize,
}

impl ClientOptions {
    pub fn read(path: &Path) -> Result<Self, Failure> {
        let mut options = Self::default();
        options.include(path, false, 0)?;
        if options.has_group { Ok(options) } else { Err(option_file(path).invalid("it has no group [client]")) }
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.setting(name).map(|setting| &*setting.value)
    }

    pub fn setting(&self, name: &str) -> Option<&Setting> {
        self.values.get(name).filter(|setting| !setting.value.is_empty())
    }

    /// Fails if a value that is in use comes from these options and could not be decoded. `used` has the name of each
    /// option, and the value that the connection will have for it.
    pub fn refuse_garbled(&self, used: &[(&str, Option<&str>)]) -> Result<(), Failure> {
        for &(name, used) in used {
            if let Some(Setting { value, source }) = self.setting(name)
                && used == Some(value)
                && is_garbled(value)
            {
                return Err(Failure::usage(format!("{source}: the value of `{name}` {NOT_UTF8}")));
            }
        }
        Ok(())
    }

    /// Fails if one of the [`UNSUPPORTED_TLS_OPTIONS`] is set. Call this only for a connection that is encrypted.
    pub fn refuse_unsupported_tls(&self) -> Result<(), Failure> {
        match UNSUPPORTED_TLS_OPTIONS.into_iter().find_map(|name| Some((name, self.setting(name)?))) {
            Some((name, Setting { source, .. })) => Err(Failure::usage(format!(
                "{source}: the TLS option `{name}` is not supported; remove it, and name the authority with `ssl_ca`"
            ))),
            None => Ok(()),
        }
    }

    pub fn with_password(mut self, password: Option<Setting>) -> Self {
        self.values.extend(password.map(|password| ("password".into(), password)));
        self
    }

    pub fn names_server(&self) -> bool {
        ["host", "port", "socket"].into_iter().any(|name| self.get(name).is_some())
    }

    /// Returns the Unix socket to use when the host is `localhost`, or `None` to use TCP.
    pub fn socket(&self, has_url: bool) -> Option<String> {
        if self.get("protocol").is_some_and(|protocol| protocol.eq_ignore_ascii_case("tcp")) {
            return None;
        }
        // Use TCP when `means_tcp` is true, because the system's default socket may belong to a different server than
        // the one that these settings describe.
        let has_credentials = self.get("password").or(self.get("ssl_cert")).is_some();
        let means_tcp = has_url || self.get("port").is_some() || (self.get("host").is_some() && has_credentials);
        self.get("socket").map(Into::into).or_else(|| system::socket().filter(|_| !means_tcp))
    }

    /// Returns the file's TLS settings. The mode comes from MySQL's `ssl-mode` if that is set, and otherwise from
    /// MariaDB's boolean options `ssl-verify-server-cert` and `ssl`.
    pub fn tls(&self) -> Result<Tls, String> {
        let mode = match self.get("ssl_mode") {
            Some(mode) => Some(Mode::parse(mode)?),
            None if self.is_on("ssl_verify_server_cert") => Some(Mode::VerifyIdentity),
            None => self.is_on("ssl").then_some(Mode::Required),
        };
        let [ca, cert, key] = ["ssl_ca", "ssl_cert", "ssl_key"].map(|name| self.get(name).map(Into::into));
        Ok(Tls { mode, ca, cert, key })
    }

    fn is_on(&self, name: &str) -> bool {
        self.values.get(name).is_some_and(|setting| !["0", "off", "false"].contains(&&*setting.value.to_lowercase()))
    }

    /// Reads one file, and the files that it includes. `is_for_clients` says whether the current group is one of the
    /// [`GROUPS`].
    fn include(&mut self, path: &Path, mut is_for_clients: bool, depth: usize) -> Result<(), Failure> {
        let file = option_file(path);
        if depth > MAX_DEPTH {
            return Err(file.invalid("it includes itself"));
        }
        let text = file.read()?;
        self.files_read += 1;
        self.bytes_read += text.len();
        if self.files_read > MAX_FILES || self.bytes_read > MAX_BYTES {
            return Err(file.invalid(format!(
                "with this file, the options exceed {MAX_FILES} files or {MAX_MIB} MiB in total; check the includes"
            )));
        }
        for (line, number) in text.lines().map(str::trim).zip(1..) {
            let invalid = |why: &str| file.invalid(format!("line {number}: {why}"));
            if line.starts_with(include::MARKERS) {
                for path in included_files(line).map_err(|why| invalid(&why))? {
                    self.include(&path, is_for_clients, depth + 1)?;
                }
            } else if let Some(header) = line.strip_prefix('[') {
                let (group, _) = header.split_once(']').ok_or_else(|| invalid("a `]` is missing"))?;
                is_for_clients = GROUPS.contains(&&*group.trim().to_lowercase());
                self.has_group |= is_for_clients;
            } else if is_for_clients && !line.starts_with(';') {
                self.set(without_comment(line), file.line(number)).map_err(|why| invalid(&why))?;
            }
        }
        Ok(())
    }

    fn set(&mut self, line: &str, source: String) -> Result<(), String> {
        let (name, value) = line.split_once(['=', ':']).unwrap_or((line, ""));
        let name = name.trim().to_lowercase().replace('-', "_");
        let name = name.trim_start_matches("loose_").trim_start_matches("enable_");
        // The garbled character may be a no-break space beside a name that we know.
        if is_garbled(name) && is_supported(name.trim_matches(|c: char| !c.is_ascii_alphabetic())) {
            return Err(format!("the name of the option {NOT_UTF8}"));
        }
        let value = unquote(value.trim());
        let (name, value) = match name.split_once('_') {
            Some((negation @ ("skip" | "disable"), name @ ("ssl" | "ssl_verify_server_cert"))) => {
                if value == "0" {
                    return Err(format!(
                        "`{negation}_{name}=0` is ambiguous; write `{name}` to turn it on, or `{name}=0` to turn it off"
                    ));
                }
                (name, "0".into())
            }
            _ => (name, value),
        };
        if let Some(option) = intended_option(name) {
            return Err(format!("unknown option `{name}`; write `{option}`"));
        }
        let is_unsupported = UNSUPPORTED_TLS_OPTIONS.contains(&name);
        if name.starts_with("ssl") && !TLS_OPTIONS.contains(&name) && !is_unsupported {
            // If the line lacks its `=`, the value follows the name, and may be a password.
            let name = name.split(char::is_whitespace).next().unwrap_or_default();
            return Err(format!("unknown TLS option `{name}`; write one of {} as NAME=value", TLS_OPTIONS.join(", ")));
        }
        if (is_unsupported || matches!(name, "ssl_ca" | "ssl_cert" | "ssl_key" | "ssl_cipher")) && !value.is_empty() {
            self.values.insert("ssl".into(), Setting { value: "1".into(), source: source.clone() });
        }
        self.values.insert(name.into(), Setting { value, source });
        Ok(())
    }
}

fn option_file(path: &Path) -> TextFile<'_> {
    TextFile { kind: "option file", path }
}

fn is_supported(name: &str) -> bool {
    LOGIN_OPTIONS.contains(&name) || TLS_OPTIONS.contains(&name)
}

/// Returns the option that `name` stands for, if `name` is an abbreviation of one of the [`LOGIN_OPTIONS`]. MariaDB's
/// clients accept such abbreviations, and they refuse `hostname`. Ignoring either could select another server than the
/// user has named.
fn intended_option(name: &str) -> Option<&'static str> {
    // A single letter is ambiguous for every option.
    let is_abbreviated = |option: &&str| (2..option.len()).contains(&name.len()) && option.starts_with(name);
    if name == "hostname" { Some("host") } else { LOGIN_OPTIONS.into_iter().find(is_abbreviated) }
}

fn without_comment(line: &str) -> &str {
    let (mut quote, mut chars) = (None, line.char_indices());
    while let Some((index, c)) = chars.next() {
        match (quote, c) {
            (None, '#') => return &line[..index],
            (None, '"' | '\'') => quote = Some(c),
            (Some(_), '\\') => drop(chars.next()),
            (Some(open), _) if open == c => quote = None,
            _ => {}
        }
    }
    line
}

fn unquote(value: &str) -> String {
    let inner = ['"', '\''].into_iter().find_map(|quote| value.strip_circumfix(quote, quote));
    let (mut text, mut chars) = (String::new(), inner.unwrap_or(value).chars().peekable());
    while let Some(c) = chars.next() {
        text.push(match chars.next_if(|next| c == '\\' && "btnrs\\\"'".contains(*next)) {
            Some('b') => '\u{8}',
            Some('t') => '\t',
            Some('n') => '\n',
            Some('r') => '\r',
            Some('s') => ' ',
            escaped => escaped.unwrap_or(c),
        });
    }
    text
}
