//! Tests logins with the authentication plugins that MySQL and MariaDB ship.

use diesel::connection::SimpleConnection;
use testkit::common::*;

use crate::{fixture::*, login::url_of};

fn server_is_one_of(releases: &[&str]) -> bool {
    releases.iter().any(|release| server().version().starts_with(release))
}

pub fn has_parsec() -> bool {
    !server_is_one_of(&["10.", "11.4"])
}

/// Returns one case per plugin. A case consists of the account's `IDENTIFIED` clause, the library to install first, and
/// a flag. The flag says whether `named-lock` can log in with the password `right`.
fn plugins() -> Vec<(&'static str, Option<&'static str>, bool)> {
    let mut plugins = Vec::new();
    if is_mysql() {
        plugins.push(("WITH sha256_password BY 'right'", None, false));
        plugins.push(("WITH auth_socket", Some("PLUGIN auth_socket SONAME 'auth_socket.so'"), false));
        plugins.extend(server_is_one_of(&["5.7", "8.0"]).then_some((
            "WITH mysql_native_password BY 'right'",
            None,
            true,
        )));
        plugins.extend((!is_mysql_5_7()).then_some(("WITH caching_sha2_password BY 'right'", None, true)));
        return plugins;
    }
    plugins.extend([
        ("VIA mysql_native_password USING PASSWORD('right')", None, true),
        ("VIA mysql_old_password USING PASSWORD('right')", None, false),
        ("VIA unix_socket", None, false),
        ("VIA ed25519 USING PASSWORD('right')", Some("SONAME 'auth_ed25519'"), true),
        ("VIA unix_socket OR ed25519 USING PASSWORD('right')", None, true),
    ]);
    if has_parsec() {
        plugins.push(("VIA parsec USING PASSWORD('right')", Some("SONAME 'auth_parsec'"), true));
        plugins.push(("VIA parsec USING PASSWORD('right') OR ed25519 USING PASSWORD('other')", None, true));
    }
    plugins
}

#[test]
fn each_plugin_either_logs_in_or_reports_why_the_login_failed() {
    let server = private_server();
    let mut root = connect_to(&server);
    for (index, (identified, library, is_supported)) in plugins().into_iter().enumerate() {
        let install = library.map(|library| format!("INSTALL {library};")).unwrap_or_default();
        let account = format!("CREATE USER u{index} IDENTIFIED {identified}; GRANT SELECT ON test.* TO u{index}");
        root.batch_execute(&(install + &account)).expect(identified);
        for (url, password) in
            [server.url(), server.tcp_url()].map(|url| [":right", ":wrong", ""].map(|p| (url, p))).concat()
        {
            let ran =
                finish(tool_at(&url_of(&format!("u{index}{password}"), url), &["run", &unique_name("x"), "true"]));
            if is_supported && password == ":right" {
                assert_eq!((ran.status, &*ran.stderr), (0, ""), "{identified}");
            } else {
                assert_eq!(ran.status, 69, "{identified}, {password}: {}", ran.stderr);
                let causes = ["denied", "plugin", "password"];
                assert_one_message(&ran.stderr, "no connection to the server");
                assert!(causes.iter().any(|cause| ran.stderr.contains(cause)), "{identified}: {}", ran.stderr);
            }
        }
    }
}

#[test]
fn the_message_for_an_unsupported_plugin_names_the_user_and_the_plugin() {
    let server = private_server();
    let (plugin, identified) = match is_mysql() {
        true => ("sha256_password", "WITH sha256_password BY 'right'"),
        false => ("mysql_old_password", "VIA mysql_old_password USING PASSWORD('right')"),
    };
    let mut root = connect_to(&server);
    if !is_mysql() {
        // With `secure_auth`, MariaDB refuses the login before it asks the client for the plugin.
        root.batch_execute("SET GLOBAL secure_auth = OFF").unwrap();
    }
    root.batch_execute(&format!("CREATE USER ann IDENTIFIED {identified}")).unwrap();
    let ran = finish(tool_at(&url_of("ann:right", server.tcp_url()), &["run", "x", "true"]));
    assert_eq!(ran.status, 69, "{}", ran.stderr);
    assert_one_message(&ran.stderr, plugin);
    assert_one_message(&ran.stderr, "the account `ann` either does not exist or uses that plugin");
}

#[test]
fn the_message_for_a_plugin_that_the_server_has_not_loaded_names_the_user_and_the_plugin() {
    let server = private_server();
    let (plugin, library, identified) = match is_mysql() {
        true => ("auth_socket", "auth_socket.so", "WITH auth_socket"),
        false => ("ed25519", "auth_ed25519", "VIA ed25519 USING PASSWORD('right')"),
    };
    let account = format!(
        "INSTALL PLUGIN {plugin} SONAME '{library}'; CREATE USER ann IDENTIFIED {identified}; UNINSTALL PLUGIN {plugin}"
    );
    connect_to(&server).batch_execute(&account).unwrap();
    let ran = finish(tool_at(&url_of("ann:right", server.tcp_url()), &["run", "x", "true"]));
    assert_eq!(ran.status, 69, "{}", ran.stderr);
    assert_one_message(&ran.stderr, &format!("Plugin '{plugin}' is not loaded"));
    assert_one_message(&ran.stderr, "the account `ann` either does not exist or uses that plugin");
}

/// For an account that does not exist, MySQL asks for a plugin that differs from name to name.
#[test]
fn the_message_for_a_misspelt_user_names_that_user() {
    for user in (0..30).map(|index| format!("misspelt{index}")) {
        let ran = finish(tool_at(&url_of(&format!("{user}:right"), server().tcp_url()), &["run", "x", "true"]));
        assert_eq!(ran.status, 69, "{}", ran.stderr);
        assert_one_message(&ran.stderr, &user);
    }
}
