//! Tests TLS connections to servers with the kinds of certificates that operators typically create.

use std::{fs, process::Command};

use diesel::{connection::SimpleConnection, prelude::*, sql_types::Text};
use tempfile::TempDir;
use test_server::{Product, Server};
use testkit::{
    common::{server, skip, wait_until},
    program::{Finished, Program},
    proxy::Proxy,
};

use crate::{fixture::*, login::url_of, site::Site, top::Top};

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

    /// Returns a proxy for this server, and a URL through that proxy that accepts only this server's authority.
    fn behind_a_proxy(&self) -> (Proxy, String) {
        let proxy = Proxy::to(&self.server);
        let url = format!("{}?ssl_ca={}/ca.pem", proxy.url(), self.folder.path().display());
        (proxy, url)
    }

    fn failed_handshakes(&self) -> u64 {
        failed_handshakes(&self.server)
    }
}

fn failed_handshakes(server: &Server) -> u64 {
    let query = diesel::dsl::sql::<(Text, Text)>("SHOW GLOBAL STATUS LIKE 'Aborted_connects'");
    query.get_result::<(String, String)>(&mut connect_to(server)).unwrap().1.parse().unwrap()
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
fn top_does_not_repeat_a_handshake_after_the_server_has_changed_its_certificate_or_dropped_tls() {
    let [Some(old), Some(new)] = ["signed.pem"; 2].map(TlsServer::start) else { return skip("a server with TLS") };
    let without_tls = Site::without_tls(0);
    enable_lock_listing(&mut connect_to(&old.server));
    let tops = [&new.server, &without_tls.server].map(|server| {
        let (proxy, url) = old.behind_a_proxy();
        (Top::start_with(tool_at(&url, &["top"]), 24), proxy, server, failed_handshakes(server))
    });
    for (top, proxy, server, _) in &tops {
        wait_until("a refresh", || top.times_drawn("named locks: 0") > 1);
        proxy.redirect_to(server);
        proxy.close();
    }
    for (top, _proxy, server, before) in tops {
        wait_until("several failed refreshes", || top.times_drawn("no connection to the server") > 2);
        wait_until("the server to count the handshake", || failed_handshakes(server) > before);
        assert_eq!(failed_handshakes(server), before + 1);
        top.wait_for(&["NOT UP TO DATE", "restart"]);
    }
}

/// With `ssl_mode=preferred`, each look for TLS abandons a handshake.
#[test]
fn top_does_not_look_for_tls_after_each_refusal_that_encryption_cannot_cure() {
    let mut site = Site::without_tls(0);
    enable_lock_listing(&mut site.root);
    site.root.batch_execute("GRANT SELECT, PROCESS ON *.* TO app").unwrap();
    let proxy = Proxy::to(&site.server);
    let url = format!("{}?ssl_mode=preferred", url_of("app:old", proxy.url()));
    let top = Top::start_with(tool_at(&url, &["top"]), 24);
    wait_until("a refresh", || top.times_drawn("named locks: 0") > 1);
    site.root.batch_execute("ALTER USER app ACCOUNT LOCK").unwrap();
    let before = site.status("CONNECTIONS");
    proxy.close();
    let refusals = || top.times_drawn("no connection to the server");
    wait_until("one connection for each of several refusals", || {
        refusals() > 2 && site.status("CONNECTIONS") - before <= refusals() as i64
    });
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

/// These tests sleep, because they check that no further probe follows.
mod slow {
    use std::{thread::sleep, time::Duration};

    use testkit::{clusters::wait_until_waiting_on, common::get_lock};

    use super::*;

    #[test]
    fn runs_stop_their_probes_after_a_failed_handshake_and_still_succeed() {
        let [Some(old), Some(new)] = ["signed.pem"; 2].map(TlsServer::start) else { return skip("a server with TLS") };
        let ((proxy, url), mut root) = (old.behind_a_proxy(), connect_to(&old.server));
        assert_eq!(finish(tool_at(&url, &["init", "--apply"])).status, 0);
        assert_eq!(get_lock(&mut root, "x", 0), Some(1));
        let arguments = ["run", "job", "--once-for=v1", "--idle-limit=12", "-c", "echo ready; cat"];
        let mut job = Program::start(&mut tool_at(&url, &arguments));
        job.stdout.wait_for("ready");
        let mut waiter = Program::start(&mut tool_at(&url, &["run", "x", "true"]));
        wait_until_waiting_on(&old.server);
        let before = new.failed_handshakes();
        proxy.redirect_to(&new.server);
        root.batch_execute("LOCK TABLES named_lock_ledger READ").unwrap();
        job.close_input();
        wait_until("a probe of each run", || new.failed_handshakes() >= before + 2);
        sleep(Duration::from_secs(25));
        assert_eq!(new.failed_handshakes(), before + 2);
        drop(root);
        assert_failure(&job.finish(), 0, "backup");
        assert_failure(&waiter.finish(), 0, "may miss a failover until the run is restarted");
    }
}
