//! Selects the types in `src/backend.rs` according to the environment variable `TEST_BACKEND`.

fn main() {
    println!("cargo::rerun-if-env-changed=TEST_BACKEND");
    println!("cargo::rustc-check-cfg=cfg(mariadb_backend)");
    if std::env::var("TEST_BACKEND").is_ok_and(|backend| backend == "mariadb") {
        println!("cargo::rustc-cfg=mariadb_backend");
    }
}
