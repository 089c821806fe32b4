//! Tests TLS connections to servers with the kinds of certificates that operators typically create.

use std::{fs, process::Command};

use diesel::{connection::SimpleConnection, prelude::*, sql_types::Text};
use tempfile::TempDir;
use test_server::{Product, Server};
use testkit::{
    common::{server, skip},
    program::{Finished, Program},
    proxy::Proxy,
};

use crate::{fixture::*, login::url_of, site::Site};

/// A script that creates the test certificates. None of them matches the server's host name. The script follows
/// MariaDB's manual to create the X.509 version 1 certificate.
const OPENSSL: &str = "set -e
    openssl genrsa -out key.pem 2048
    for name in ca other; do openssl req -x509 -key key.pem -subj /CN=$name -out $name.pem; done
    openssl req -x509 -key key.pem -subj /CN=db -addext basicConstraints=CA:FALSE -out self_signed.pem
    openssl req -new -key key.pem -subj /CN=db -out request.pem
    openssl x509 -req -in request.pem -CA ca.pem -CAkey key.pem -set_serial 1 -out signed.pem -extfile <(echo subjectAltName=DNS:db)
    openssl req -x509v1 -config /dev/null -in request.pem -CA ca.pem -CAkey key.pem -set_serial 2 -out version_1.pem ||
        openssl x509 -req -in request.pem -CA ca.pem -CAkey key.pem -set_serial 2 -out version_1.pem";

/// A server with an account `app` that can log in only over TLS.
struct TlsServer {
    server: Server,
    folder: TempDir,
}

impl TlsServer {
    fn start(certificate: &str) -> Option<Self> {
        if testkit::common::is_mysql_5_7() {
            return None;
        }
        let folder = tempfile::tempdir().unwrap();
        let made = shell(OPENSSL).current_dir(&folder).output().unwrap();
        assert!(made.status.success(), "{made:?}");
        let path = folder.path().display();
        let options = [format!("--ssl-cert={path}/{certificate}"), format!("--ssl-key={path}/key.pem")];
        let server = Server::start_with(Product::wanted(), &options).unwrap();
        connect_to(&server).batch_execute("CREATE USER app IDENTIFIED BY 'secret' REQUIRE SSL").unwrap();
        Some(Self { server, folder })
    }

    /// Writes the option file `my.cnf`, which contains the credentials of the account `app`, followed by `options`.
    /// Then runs `command` in that file's folder.
    fn finish(&self, mut command: Command, options: &str) -> Finished {
        let login = format!("[client]\nhost=127.0.0.1\nport={}\nuser=app\npassword=secret", port(&self.server));
        fs::write(self.folder.path().join("my.cnf"), format!("{login}\n{options}\n")).unwrap();
        command.current_dir(&self.folder);
        finish(command)
    }

    fn log_in(&self, query: &str, options: &str) -> Finished {
        let url = format!("mysql://127.0.0.1:{}?{query}", port(&self.server));
        self.finish(tool_at(&url, &["run", "--defaults-file=my.cnf", "x", "true"]), options)
    }

    fn failed_handshakes(&self) -> String {
        let query = diesel::dsl::sql::<(Text, Text)>("SHOW GLOBAL STATUS LIKE 'Aborted_connects'");
        query.get_result::<(String, String)>(&mut connect_to(&self.server)).unwrap().1
    }
}

#[test]
fn an_option_file_enables_tls_in_the_same_cases_as_for_the_mariadb_client() {
    let Some(server) = TlsServer::start("signed.pem") else { return skip("a server with TLS") };
    for (options, encrypts) in [
        ("[client-server]\nssl-ca=ca.pem", true),
        ("[client-mariadb]\nssl-ca=ca.pem", true),
        ("ssl-cipher=HIGH", true),
        ("ssl\nskip-ssl", false),
        ("skip-ssl\nenable-ssl", true),
        ("ssl-ca=ca.pem\nssl=0", false),
        ("skip-ssl\nssl-ca=ca.pem", true),
        ("ssl\nssl-verify-server-cert\ndisable-ssl-verify-server-cert", true),
    ] {
        let client = shell("mariadb --defaults-file=my.cnf --skip-ssl-verify-server-cert -e 'DO 1'");
        let both = [server.finish(client, options), server.log_in("", options)];
        assert!(both.iter().all(|login| (login.status == 0) == encrypts), "{options}: {both:?}");
    }
    assert_failure(&server.log_in("", ""), 69, "ssl_mode=required");
}

#[test]
fn an_option_file_never_weakens_the_tls_settings_of_the_url() {
    let Some(server) = TlsServer::start("signed.pem") else { return skip("a server with TLS") };
    for options in ["ssl-mode=DISABLED", "ssl-mode=PREFERRED", "skip-ssl", "ssl"] {
        for query in ["ssl_ca=ca.pem", "ssl_mode=required", "ssl-mode=REQUIRED"] {
            assert_eq!(server.log_in(query, options).stderr, "", "{query}, {options}");
        }
        for query in ["ssl_ca=other.pem", "require_ssl=true", "ssl-mode=VERIFY_IDENTITY"] {
            assert_failure(&server.log_in(query, options), 69, "UnknownIssuer");
        }
    }
    for (query, options) in [("ssl_ca=ca.pem", "ssl-verify-server-cert"), ("require_ssl=true", "ssl\nssl-ca=ca.pem")] {
        assert_failure(&server.log_in(query, options), 69, "not valid for name");
    }
    let at_localhost = tool_at("mysql://localhost?ssl_mode=required", &["run", "--defaults-file=my.cnf", "x", "true"]);
    assert_eq!(server.finish(at_localhost, &format!("socket={}", socket(&server.server))).status, 0);
}

#[test]
fn a_run_that_has_polled_without_encryption_encrypts_once_the_server_requires_that() {
    let Some(new) = TlsServer::start("signed.pem") else { return skip("a server with TLS") };
    connect_to(&new.server).batch_execute("ALTER USER app IDENTIFIED BY 'old'; GRANT SELECT ON test.* TO app").unwrap();
    let (old, _running) = Site::full_and_without_tls();
    let proxy = Proxy::to(&old.server);
    let url = format!("{}?ssl_mode=preferred", url_of("app:old", proxy.url()));
    let mut run = Program::start(&mut tool_at(&url, &["run", "x", "-w", "1h", "--verbose", "true"]));
    run.stderr.wait_for("retrying");
    proxy.redirect_to(&new.server);
    assert_eq!(run.status(), 0, "{}", run.stderr);
}

/// Failed handshakes matter because the server blocks a host after `max_connect_errors` of them.
#[test]
fn verify_ca_connects_without_a_failed_handshake() {
    let Some(server) = TlsServer::start("signed.pem") else { return skip("a server with TLS") };
    let before = server.failed_handshakes();
    assert_eq!(server.log_in("ssl_mode=verify_ca&ssl_ca=ca.pem", "").status, 0);
    assert_eq!(server.failed_handshakes(), before);
    assert_failure(&server.log_in("ssl_mode=verify_ca&ssl_ca=other.pem", ""), 69, "UnknownIssuer");
}

#[test]
fn a_missing_tls_file_is_reported_before_any_handshake() {
    let Some(server) = TlsServer::start("signed.pem") else { return skip("a server with TLS") };
    let before = server.failed_handshakes();
    for query in ["ssl_ca=gone.pem", "ssl_cert=gone.pem&ssl_key=key.pem", "ssl_cert=signed.pem&ssl_key=gone.pem"] {
        let refused = server.log_in(query, "");
        assert_eq!(server.failed_handshakes(), before);
        assert_failure(&refused, 64, "gone.pem: No such file");
    }
}

#[test]
fn a_tls_file_that_the_connection_does_not_use_may_be_missing() {
    let parameters = [
        (server().url(), "&"),
        (server().tcp_url(), "?ssl_mode=disabled&"),
        (server().tcp_url(), "?ssl_mode=preferred&"),
    ];
    for (url, parameters) in parameters {
        let ended = finish(tool_at(&format!("{url}{parameters}ssl_ca=gone.pem"), &["holder", "x"]));
        assert_eq!((ended.status, &*ended.stderr), (1, ""), "{parameters}");
    }
}

#[test]
fn the_error_for_an_unsupported_certificate_explains_how_to_fix_it() {
    for (certificate, remedy) in [("version_1.pem", "-extfile"), ("ca.pem", "CA:FALSE")] {
        let Some(server) = TlsServer::start(certificate) else { return skip("a server with TLS") };
        assert_failure(&server.log_in("ssl_ca=ca.pem", ""), 69, remedy);
    }
    let Some(server) = TlsServer::start("self_signed.pem") else { return skip("a server with TLS") };
    assert_eq!(server.log_in("ssl_ca=self_signed.pem", "").stderr, "");
}
