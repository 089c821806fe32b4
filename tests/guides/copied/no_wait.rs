match NamedLock::new("clean-up")?.no_wait().run(conn, clean_up) {
    Err(busy @ NamedLockError::Timeout { .. }) => println!("skipped: {busy}"),
    outcome => outcome?,
}
