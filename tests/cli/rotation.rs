//! Tests what happens when the password changes while `named-lock run` waits for a lock. A waiting run periodically
//! probes the server on a new connection, and these tests are slow because they wait for several probes.

mod slow {
    use std::{fs, thread::sleep, time::Duration};

    use diesel::{MysqlConnection, connection::SimpleConnection};
    use rustix::process::Signal;
    use tempfile::NamedTempFile;
    use test_server::Server;
    use testkit::{
        clusters::{signal, wait_until_waiting_on},
        common::*,
        program::Program,
        proxy::Proxy,
    };

    use crate::{fixture::*, login::url_of};

    /// Starts a server that blocks the account `standby` after two consecutive failed logins. Also returns a root
    /// connection.
    fn strict_server(password: &str) -> (Server, MysqlConnection) {
        server_that_blocks_after(2, password)
    }

    fn server_that_blocks_after(failures: usize, password: &str) -> (Server, MysqlConnection) {
        let server = private_server();
        let mut root = connect_to(&server);
        let limit = match is_mysql() {
            true if is_mysql_5_7() => String::new(),
            true => format!("FAILED_LOGIN_ATTEMPTS {failures} PASSWORD_LOCK_TIME 1"),
            false => format!("; SET GLOBAL max_password_errors = {failures}"),
        };
        let account = format!("CREATE USER standby IDENTIFIED BY '{password}' {limit}");
        root.batch_execute(&format!("{account}; GRANT SELECT ON test.* TO standby")).unwrap();
        (server, root)
    }

    fn rotate(root: &mut MysqlConnection) {
        root.batch_execute("ALTER USER standby IDENTIFIED BY 'new'").unwrap();
    }

    #[test]
    fn a_refused_password_is_not_sent_again_and_the_run_still_acquires_the_lock() {
        let (server, mut root) = strict_server("old");
        assert_eq!(get_lock(&mut root, "x", 0), Some(1));
        // With `--verbose`, the run also logs in for its progress messages.
        let url = url_of("standby:old", server.tcp_url());
        let mut run = Program::start(&mut tool_at(&url, &["run", "--verbose", "x", "true"]));
        wait_until_waiting_on(&server);
        rotate(&mut root);
        sleep(Duration::from_secs(35));
        let other = finish(tool_at(&url_of("standby:new", server.tcp_url()), &["run", "y", "true"]));
        assert_eq!(other.status, 0, "{}", other.stderr);
        drop(root);
        let ended = run.finish();
        assert_eq!(ended.status, 0, "{}", ended.stderr);
        assert_eq!(ended.stderr.matches("warning: ").count(), 1, "{}", ended.stderr);
    }

    #[test]
    fn after_a_failover_a_run_logs_in_with_the_updated_password_file() {
        let ((old, mut root), (new, _)) = (strict_server("old"), strict_server("new"));
        assert_eq!(get_lock(&mut root, "x", 0), Some(1));
        let (proxy, file) = (Proxy::to(&old), NamedTempFile::new().unwrap());
        fs::write(&file, "old\n").unwrap();
        let arguments = ["run", "--password-file", file.path().to_str().unwrap(), "x", "true"];
        let mut run = Program::start(&mut tool_at(&url_of("standby", proxy.url()), &arguments));
        wait_until_waiting_on(&old);
        rotate(&mut root);
        run.stderr.wait_for("Access denied");
        fs::write(&file, "new\n").unwrap();
        proxy.redirect_to(&new);
        signal(&old, Signal::STOP);
        assert_eq!(run.status(), 0, "{}", run.stderr);
    }

    #[test]
    fn a_run_keeps_waiting_and_reporting_if_its_password_file_changes_before_the_account() {
        let (server, mut root) = strict_server("old");
        assert_eq!(get_lock(&mut root, "x", 0), Some(1));
        let (proxy, file) = (Proxy::to(&server), NamedTempFile::new().unwrap());
        fs::write(&file, "old\n").unwrap();
        let arguments = ["run", "--verbose", "-w", "1h", "--password-file", file.path().to_str().unwrap(), "x", "true"];
        let mut run = Program::start(&mut tool_at(&url_of("standby", proxy.url()), &arguments));
        run.stderr.wait_for("held for");
        fs::write(&file, "new\n").unwrap();
        proxy.close();
        run.stderr.wait_for("retrying");
        // The run opens a new connection for each "held for" message, as it does for a probe. A new message therefore
        // shows that the run can still log in.
        let reports = || run.stderr.to_string().matches("held for").count();
        let before = reports();
        wait_until("a report with the old password", || reports() > before);
        rotate(&mut root);
        let before = reports();
        wait_until("reports with the new password", || reports() > before + 1);
        drop(root);
        assert_eq!(run.status(), 0, "{}", run.stderr);
    }

    #[test]
    fn runs_that_reconnect_together_after_their_password_file_changed_do_not_block_the_account() {
        const RUNS: usize = 8;
        let (server, mut root) = server_that_blocks_after(RUNS, "old");
        assert_eq!(get_lock(&mut root, "x", 0), Some(1));
        // The latency makes the logins overlap. Without it, one run would often log in successfully before the last run
        // has made its attempt.
        let (proxy, file) = (Proxy::with_latency(&server, Duration::from_millis(20)), NamedTempFile::new().unwrap());
        fs::write(&file, "old\n").unwrap();
        let arguments = ["run", "-w", "1h", "--password-file", file.path().to_str().unwrap(), "x", "true"];
        let runs = [(); RUNS].map(|()| Program::start(&mut tool_at(&url_of("standby", proxy.url()), &arguments)));
        let waiting = format!("SELECT COUNT(*) AS number FROM {} WHERE STATE = 'User lock'", process_list());
        wait_until("all runs to wait", || number(&mut root, &waiting) == Some(RUNS as _));
        fs::write(&file, "new\n").unwrap();
        proxy.close();
        drop(root);
        for mut run in runs {
            assert_eq!(run.status(), 0, "{}", run.stderr);
        }
    }

    /// The password file may be a pipe, which can be read only once. An ordinary file may be removed after the program
    /// has started.
    #[test]
    fn the_last_password_is_kept_if_the_password_file_cannot_be_read_again() {
        let ((server, mut root), folder) = (strict_server("old"), tempfile::tempdir().unwrap());
        assert_eq!(get_lock(&mut root, "x", 0), Some(1));
        let file = folder.path().join("password").display().to_string();
        for (create, then) in
            [("echo old >$F", "rm $F"), ("echo old >$F", ": >$F"), ("rm $F; mkfifo $F; echo old >$F &\n:", ":")]
        {
            let mut command = shell(&format!("{create}; exec named-lock run --verbose --password-file $F x true"));
            let run = Program::start(command.env("F", &file).env("DATABASE_URL", url_of("standby", server.url())));
            run.stderr.wait_for("held for");
            assert!(shell(then).env("F", &file).status().unwrap().success());
            let reports = || run.stderr.to_string().lines().count();
            let before = reports();
            wait_until("two more reports", || reports() >= before + 2 || run.stderr.to_string().contains("denied"));
            assert!(!run.stderr.to_string().contains("denied"), "{then}: {}", run.stderr);
        }
    }
}
