//! Translates an application's database URL into options for mysql_async. The URL has the form that Diesel and
//! `diesel-async` accept.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError, atomic::AtomicBool},
    time::Duration,
};

use mysql_async::{Opts, OptsBuilder};
use url::Url;

use super::{
    ConnectError, RESPONSE_LIMIT,
    option_file::ClientOptions,
    password::Passwords,
    system,
    text_file::Setting,
    tls::{Mode, Tls},
};
use crate::{failure::Failure, values::duration};

/// The TCP keepalive time. Without keepalive, a run that waits for a lock would not notice that the server's host has
/// vanished.
const KEEPALIVE_MS: &str = "60000";

/// URL parameters that matter only to the application, and that this program ignores. Any other unknown parameter is an
/// error, because it may be a misspelt TLS option.
const IGNORED: &[&str] = &[
    "charset",
    "collation",
    "encoding",
    "local_infile",
    "pool",
    "reconnect",
    "serverVersion",
    "timezone",
    // The remaining parameters are Prisma's.
    "connection_limit",
    "max_connection_lifetime",
    "max_idle_connection_lifetime",
    "pool_timeout",
    "schema",
    "socket_timeout",
    "statement_cache_size",
];

/// The location of a server, and the settings for logging in to it.
#[derive(Clone)]
pub struct Address {
    pub(super) opts: OptsBuilder,
    pub(super) tls: Tls,
    /// Whether a login with `ssl_mode=preferred` has found that the server does not support TLS. All clones of this
    /// address share the flag.
    pub(super) lacks_tls: Arc<AtomicBool>,
    /// The failed handshake that has ended [periodic logins](Self::connect_periodically). All clones of this address
    /// share it.
    pub(super) failed_handshake: Arc<Mutex<Option<ConnectError>>>,
    pub(super) connect_timeout: Duration,
    /// The record of accepted and refused passwords, which all clones of this address share.
    passwords: Arc<Mutex<Passwords>>,
    /// Where the user has given the password, if there is one.
    pub(super) password_source: Option<String>,
    /// The server's name in messages: `host:port` or the path of the socket. It contains neither the user nor the
    /// password.
    pub display_name: String,
    /// The URL's host, if Diesel connects to that host although the URL has a `unix_socket`. Diesel uses the socket
    /// only if the host is `localhost`.
    pub(super) bypassed_host: Option<String>,
}

impl Address {
    /// Builds an address from `url`, and takes the settings that the URL leaves out from `defaults`. Error messages
    /// never contain the password.
    pub(super) fn new(url: Option<&Setting>, defaults: &ClientOptions) -> Result<Self, String> {
        let (given_url, has_url) = (url, url.is_some());
        let mut url = parse(url.map_or("mysql://localhost", |url| &url.value))?;
        let mut parameters: BTreeMap<_, _> = url.query_pairs().into_owned().collect();
        parameters.retain(|name, _| !IGNORED.contains(&name.as_str()));
        let mut take = |name: &str| parameters.remove(name).or_else(|| parameters.remove(&name.replace('_', "-")));
        let mode = take("ssl_mode").as_deref().map(Mode::parse).transpose()?;
        let tls = Tls { mode, ca: take("ssl_ca"), cert: take("ssl_cert"), key: take("ssl_key") };
        let timeout_text = take("connect_timeout");
        let connect_timeout = match timeout_text.as_deref().map(duration) {
            None | Some(Ok(Duration::ZERO)) => RESPONSE_LIMIT,
            Some(time) => time.map_err(|why| format!("`connect_timeout`: {why}"))?,
        };

        let host = defaults.get("host").filter(|_| !has_url).or(url.host_str()).unwrap_or_default().to_owned();
        let unix_socket = take("unix_socket");
        let bypassed_host = (unix_socket.is_some() && !matches!(&*host, "" | "localhost")).then(|| host.clone());
        let socket = unix_socket.or(take("socket"));
        let port = match (url.port(), defaults.get("port")) {
            (None, Some(port)) => port.parse().map_err(|_| "the option file's `port` must be a number up to 65535")?,
            (port, _) => port.unwrap_or(3306),
        };

        // Put our defaults first, so that the URL's own parameters override them. `prefer_socket` is off, because the
        // driver would otherwise switch to the server's socket and bypass a local proxy.
        let default_parameters = [("tcp_keepalive", KEEPALIVE_MS), ("prefer_socket", "false")];
        url.query_pairs_mut().clear().extend_pairs(default_parameters).extend_pairs(parameters);
        let url_opts = Opts::from_url(url.as_str()).map_err(|error| error.to_string())?;
        let may_use_socket = host == "localhost" && url.port().is_none() && !tls.is_required(url_opts.ssl_opts());
        let socket = socket.or_else(|| defaults.socket(has_url).filter(|_| may_use_socket));
        let display_name = socket.clone().unwrap_or_else(|| format!("{host}:{port}"));
        let tls = tls.or(defaults.tls()?, url_opts.ssl_opts());
        let opts = OptsBuilder::from_opts(url_opts.clone())
            // Strip the brackets from an IPv6 address, or the driver would look up `[::1]` as a host name.
            .ip_or_hostname(host.trim_matches(['[', ']']))
            .tcp_port(port)
            .user(url_opts.user().or(defaults.get("user")).map(str::to_owned).or_else(system::user))
            .pass(url_opts.pass().or(defaults.get("password")))
            .db_name(url_opts.db_name().or(defaults.get("database")))
            // Disable TLS on a Unix socket, because on a socket the driver would request TLS from the server and then
            // not use TLS.
            .ssl_opts(tls.options(url_opts.ssl_opts())?.filter(|_| socket.is_none()))
            .socket(socket)
            // `diesel-async` sets the next two options in the same way on the connections that it opens.
            .stmt_cache_size(0)
            .client_found_rows(true);
        let with_password = given_url.filter(|_| url_opts.pass().is_some()).or(defaults.setting("password"));
        let password_source = with_password.map(|setting| setting.source.clone());
        Ok(Self {
            opts,
            tls,
            lacks_tls: Arc::default(),
            failed_handshake: Arc::default(),
            connect_timeout,
            passwords: Arc::default(),
            password_source,
            display_name,
            bypassed_host,
        })
    }

    /// Fails if this address uses a value from `defaults` that could not be decoded.
    pub(super) fn refuse_garbled(&self, defaults: &ClientOptions) -> Result<(), Failure> {
        let opts = self.opts();
        let [ca, cert, key] =
            [&self.tls.ca, &self.tls.cert, &self.tls.key].map(|file| opts.ssl_opts().and(file.as_deref()));
        defaults.refuse_garbled(&[
            ("host", Some(opts.ip_or_hostname())),
            ("socket", opts.socket()),
            ("protocol", defaults.get("protocol")),
            ("user", opts.user()),
            ("password", opts.pass()),
            ("database", opts.db_name()),
            ("ssl_ca", ca),
            ("ssl_cert", cert),
            ("ssl_key", key),
        ])
    }

    pub fn database(&self) -> Option<String> {
        self.opts().db_name().map(str::to_owned)
    }

    pub(super) fn opts(&self) -> Opts {
        self.opts.clone().into()
    }

    pub(super) fn passwords(&self) -> MutexGuard<'_, Passwords> {
        self.passwords.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Replaces the password with `password`. If `password` is `None`, the address keeps the password that it has.
    pub(super) fn with_password_override(self, password: Option<Setting>) -> Self {
        match password {
            Some(Setting { value, source }) => {
                Self { opts: self.opts.pass(Some(value)), password_source: Some(source), ..self }
            }
            None => self,
        }
    }
}

fn parse(text: &str) -> Result<Url, String> {
    let mut url = Url::parse(text).map_err(|error| {
        format!("{error} (the format is mysql://user:password@host:3306/database, with %XX for special characters)")
    })?;
    // An `@` after the host suggests that the password contains an unescaped `?`, `#` or `/`. Reject the URL, because
    // messages would otherwise show the rest of the password.
    if [url.path(), url.query().unwrap_or(""), url.fragment().unwrap_or("")].iter().any(|part| part.contains('@')) {
        return Err("there is an `@` after the host; write special characters of a password as %XX".to_owned());
    }
    if url.path_segments().is_some_and(|segments| segments.count() > 1) {
        return Err("only the name of the database may follow the host".to_owned());
    }
    if url.scheme() == "mariadb" {
        // If `set_scheme` fails, the driver later rejects the URL for its scheme, so the error can be ignored here.
        let _ = url.set_scheme("mysql");
    }
    Ok(url)
}
