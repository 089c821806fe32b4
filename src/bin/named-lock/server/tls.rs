//! Translates Diesel's TLS parameters for the driver.

use std::path::PathBuf;

use mysql_async::{ClientIdentity, SslOpts};

#[derive(Clone)]
pub struct Tls {
    pub mode: Option<String>,
    pub ca: Option<String>,
    pub cert: Option<String>,
    pub key: Option<String>,
}

impl Tls {
    /// Returns `None` for an unencrypted connection. `given` is what the driver's own parameters ask for.
    pub fn options(&self, given: Option<&SslOpts>) -> Result<Option<SslOpts>, String> {
        let mut tls = given.cloned().unwrap_or_default();
        if let Some(file) = &self.ca {
            tls = tls.with_root_certs(vec![PathBuf::from(file).into()]).with_disable_built_in_roots(true);
        }
        match (&self.cert, &self.key) {
            (Some(cert), Some(key)) => {
                let (cert, key) = (PathBuf::from(cert), PathBuf::from(key));
                tls = tls.with_client_identity(Some(ClientIdentity::new(cert.into(), key.into())));
            }
            (None, None) => {}
            _ => return Err("`ssl_cert` and `ssl_key` belong together".to_owned()),
        }
        let mode = match self.mode.as_deref() {
            Some(mode) => mode,
            None if given.is_some() => return Ok(Some(tls)),
            None if self.files().next().is_some() => "required",
            None => "disabled",
        };
        Ok(match mode {
            "disabled" => None,
            "required" | "verify_ca" if self.ca.is_some() => Some(tls.with_danger_skip_domain_validation(true)),
            "preferred" | "required" => Some(tls.with_danger_accept_invalid_certs(true)),
            // Anybody can get a certificate from a public authority, so without `ssl_ca` only the name proves anything.
            "verify_ca" | "verify_identity" => Some(tls),
            other => return Err(format!("unknown `ssl_mode` {other:?}")),
        })
    }

    /// Returns whether an unencrypted connection will do if the server has no TLS.
    pub fn is_optional(&self) -> bool {
        self.mode.as_deref() == Some("preferred")
    }

    pub fn files(&self) -> impl Iterator<Item = &String> {
        [&self.ca, &self.cert, &self.key].into_iter().flatten()
    }
}

/// Returns options for a second handshake, if the first one failed only because of a name that was not to be checked.
///
/// The driver ignores an error whose text contains `NotValidForName`. Today's rustls words that error differently, but quotes the
/// expected name in it, so we expect that word. rustls checks the name only after it has verified the chain, and if either library
/// changes, the handshake fails. The first handshake uses the true name because some servers route by it (SNI).
pub fn without_name_check(tls: &SslOpts, error: &str) -> Option<SslOpts> {
    (tls.skip_domain_validation() && error.contains("not valid for name"))
        .then(|| tls.clone().with_danger_tls_hostname_override(Some("NotValidForName")))
}
