//! Translates Diesel's TLS parameters for the driver.

use std::path::PathBuf;

use mysql_async::{ClientIdentity, SslOpts};

/// From the weakest.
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

/// What a URL or an option file says about encryption.
#[derive(Clone)]
pub struct Tls {
    pub mode: Option<Mode>,
    pub ca: Option<String>,
    pub cert: Option<String>,
    pub key: Option<String>,
}

impl Tls {
    /// Completes the settings of a URL from an option file, which can't weaken them. `url_ssl_opts` is what the
    /// driver's own parameters ask for.
    pub fn or(self, file: Self, url_ssl_opts: Option<&SslOpts>) -> Self {
        let mode = self.mode.or(self.implied_mode(url_ssl_opts).max(file.mode));
        Self { mode, ca: self.ca.or(file.ca), cert: self.cert.or(file.cert), key: self.key.or(file.key) }
    }

    pub fn is_required(&self, url_ssl_opts: Option<&SslOpts>) -> bool {
        self.mode.or(self.implied_mode(url_ssl_opts)) >= Some(Mode::Required)
    }

    fn implied_mode(&self, url_ssl_opts: Option<&SslOpts>) -> Option<Mode> {
        match url_ssl_opts {
            Some(tls) if tls.accept_invalid_certs() => Some(Mode::Required),
            Some(tls) if tls.skip_domain_validation() => Some(Mode::VerifyCa),
            Some(_) => Some(Mode::VerifyIdentity),
            None => self.files().next().map(|_| Mode::Required),
        }
    }

    /// Returns `None` for an unencrypted connection.
    pub fn options(&self, url_ssl_opts: Option<&SslOpts>) -> Result<Option<SslOpts>, String> {
        let mut tls = url_ssl_opts.cloned().unwrap_or_default();
        if let Some(file) = &self.ca {
            tls = tls.with_root_certs(vec![PathBuf::from(file).into()]).with_disable_built_in_roots(true);
        }
        match (&self.cert, &self.key) {
            (Some(cert), Some(key)) => {
                let (cert, key) = (PathBuf::from(cert), PathBuf::from(key));
                tls = tls.with_client_identity(Some(ClientIdentity::new(cert.into(), key.into())));
            }
            (None, None) => {}
            _ => return Err("give both `ssl_cert` and `ssl_key`, or neither".to_owned()),
        }
        Ok(self.mode.and_then(|mode| match mode {
            Mode::Disabled => None,
            Mode::Required | Mode::VerifyCa if self.ca.is_some() => Some(without_name_check(tls)),
            Mode::Preferred | Mode::Required => Some(tls.with_danger_accept_invalid_certs(true)),
            _ if tls.skip_domain_validation() => Some(without_name_check(tls)),
            // Anybody can get a certificate from a public authority, so without `ssl_ca` only the name proves anything.
            Mode::VerifyCa | Mode::VerifyIdentity => Some(tls),
        }))
    }

    /// Returns whether an unencrypted connection will do if the server has no TLS.
    pub fn is_optional(&self) -> bool {
        self.mode == Some(Mode::Preferred)
    }

    pub fn files(&self) -> impl Iterator<Item = &String> {
        [&self.ca, &self.cert, &self.key].into_iter().flatten()
    }
}

/// The driver ignores an error whose text contains `NotValidForName`. Today's rustls words that error differently, but
/// quotes the expected name in it, so we expect that word. rustls checks the name only after it has verified the chain,
/// and if either library changes, the handshake fails. Trying the true name first would break a handshake in each call,
/// for which servers block a host.
fn without_name_check(tls: SslOpts) -> SslOpts {
    tls.with_danger_skip_domain_validation(true).with_danger_tls_hostname_override(Some("NotValidForName"))
}

/// Returns the remedy for a certificate that OpenSSL accepts and rustls does not. The driver passes on only the error's
/// text.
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
