//! Translates Diesel's TLS parameters, such as `ssl_mode` and `ssl_ca`, into the TLS options of mysql_async.

use std::fs;

use mysql_async::{ClientIdentity, SslOpts};

/// The values of `ssl_mode`, ordered from the weakest to the strongest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mode {
    Disabled,
    Preferred,
    Required,
    VerifyCa,
    VerifyIdentity,
}

impl Mode {
    pub fn parse(text: &str) -> Result<Self, String> {
        Ok(match &*text.to_lowercase() {
            "disabled" => Self::Disabled,
            "preferred" => Self::Preferred,
            "required" => Self::Required,
            "verify_ca" => Self::VerifyCa,
            "verify_identity" => Self::VerifyIdentity,
            other => return Err(format!("unknown `ssl_mode` {other:?}")),
        })
    }
}

/// The TLS settings from a URL or from an option file.
#[derive(Clone)]
pub struct Tls {
    pub mode: Option<Mode>,
    pub ca: Option<String>,
    pub cert: Option<String>,
    pub key: Option<String>,
}

impl Tls {
    /// Adds an option file's settings where the URL's settings (`self`) have gaps. The file can't weaken the mode that
    /// the URL asks for. `url_ssl_opts` is the result of any mysql_async TLS parameters in the URL, such as
    /// `require_ssl`.
    pub fn or(self, file: Self, url_ssl_opts: Option<&SslOpts>) -> Self {
        let mode = self.mode.or(self.implied_mode(url_ssl_opts).max(file.mode));
        Self { mode, ca: self.ca.or(file.ca), cert: self.cert.or(file.cert), key: self.key.or(file.key) }
    }

    pub fn is_required(&self, url_ssl_opts: Option<&SslOpts>) -> bool {
        self.mode.or(self.implied_mode(url_ssl_opts)) >= Some(Mode::Required)
    }

    /// Returns the mode that the other settings imply when `ssl_mode` is not given.
    fn implied_mode(&self, url_ssl_opts: Option<&SslOpts>) -> Option<Mode> {
        match url_ssl_opts {
            Some(tls) if tls.accept_invalid_certs() => Some(Mode::Required),
            Some(tls) if tls.skip_domain_validation() => Some(Mode::VerifyCa),
            Some(_) => Some(Mode::VerifyIdentity),
            None => (self.ca.is_some() || self.cert.is_some() || self.key.is_some()).then_some(Mode::Required),
        }
    }

    /// Returns the TLS options for the driver, or `None` for an unencrypted connection. [`Self::read_files`] completes
    /// them.
    pub fn options(&self, url_ssl_opts: Option<&SslOpts>) -> Result<Option<SslOpts>, String> {
        if self.cert.is_some() != self.key.is_some() {
            return Err("give both `ssl_cert` and `ssl_key`, or neither".to_owned());
        }
        let tls = url_ssl_opts.cloned().unwrap_or_default();
        Ok(self.mode.and_then(|mode| match mode {
            Mode::Disabled => None,
            Mode::Required | Mode::VerifyCa if self.ca.is_some() => Some(without_name_check(tls)),
            Mode::Preferred | Mode::Required => Some(tls.with_danger_accept_invalid_certs(true)),
            _ if tls.skip_domain_validation() => Some(without_name_check(tls)),
            // Without `ssl_ca`, even `verify_ca` checks the host name. Anybody can get a certificate from a public
            // authority, so a valid chain alone would prove nothing.
            Mode::VerifyCa | Mode::VerifyIdentity => Some(tls),
        }))
    }

    /// Returns whether an unencrypted connection is acceptable if the server does not support TLS.
    pub fn is_optional(&self) -> bool {
        self.mode == Some(Mode::Preferred)
    }

    /// Adds the content of the certificate and key files to `tls`. The driver would read them in the middle of its
    /// handshake, and abandon that if a file is missing. Servers block a host after too many abandoned handshakes.
    pub fn read_files(&self, mut tls: SslOpts) -> Result<SslOpts, String> {
        let read = |file: &str| fs::read(file).map(Into::into).map_err(|error| format!("{file}: {error}"));
        // `ssl_mode=preferred` does not check the server's certificate.
        if let Some(ca) = self.ca.as_ref().filter(|_| !self.is_optional()) {
            tls = tls.with_root_certs(vec![read(ca)?]).with_disable_built_in_roots(true);
        }
        if let (Some(cert), Some(key)) = (&self.cert, &self.key) {
            tls = tls.with_client_identity(Some(ClientIdentity::new(read(cert)?, read(key)?)));
        }
        Ok(tls)
    }
}

/// Makes the driver verify the certificate chain, but not the host name.
///
/// The driver implements `skip_domain_validation` by ignoring errors whose text contains `NotValidForName`. Current
/// rustls no longer uses that word for a name mismatch, but its message quotes the expected host name. So we set the
/// expected host name to `NotValidForName`, which makes the driver recognise the error.
///
/// This workaround is safe, because rustls checks the name only after it has verified the chain. If the driver stops
/// looking for `NotValidForName`, or rustls stops quoting the expected name, the handshake fails.
///
/// We don't try the real host name first, because that would add a failed handshake to each invocation, and servers
/// block a host after too many failed handshakes.
fn without_name_check(tls: SslOpts) -> SslOpts {
    tls.with_danger_skip_domain_validation(true).with_danger_tls_hostname_override(Some("NotValidForName"))
}

/// Returns advice if `error` is about a kind of certificate that OpenSSL accepts but rustls rejects. This has to match
/// on the message, because the driver passes on only the text of the error.
pub fn remedy(error: &str) -> Option<&'static str> {
    if error.contains("UnsupportedCertVersion") {
        return Some(
            "certificates of X.509 version 1 are not supported: sign the request again with `openssl x509 -req … -extfile FILE`, \
             where FILE has the line subjectAltName=DNS:HOST",
        );
    }
    error.contains("CaUsedAsEndEntity").then_some(
        "the server uses an authority's certificate as its own: make it again with `openssl req -x509 … -addext \
         basicConstraints=CA:FALSE`, or encrypt without a check, by ssl_mode=required without ssl_ca",
    )
}
