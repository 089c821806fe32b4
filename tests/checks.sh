# shellcheck shell=bash
# The checks of tests/run beside its suites. To be sourced. A tool that is unavailable is reported at the end. That
# fails the run only if the tool guards a promise: the oldest Rust, and cargo-semver-checks.

# The last release, with which this code must be compatible.
baseline=5438acc

# Runs a command under a title. A failure is kept for the end, so that the other checks still run.
step() {
    local title=$1 log=$logs/${1//[^a-zA-Z0-9.]/-}.log
    say "$title"
    "${@:2}" >"$log" 2>&1 || printf 'FAILED: %s\n%s\n' "$title" "$(tail -n 60 "$log" | sed 's/^/    /')" >>"$logs/failures"
}

check() {
    local server workspace=(--workspace)
    # What these draw in takes minutes to build.
    [ -n "$all_checks$ci" ] || workspace+=(--exclude={async-only,'*-model'})
    # The suites that already run keep their priority.
    renice -n 10 $$ >/dev/null
    step "the names in suites.sh" names_select_tests
    step "formatting" cargo fmt --all --check
    step "lints" cargo clippy "${workspace[@]}" --all-targets --all-features -- -D warnings
    step "documentation" env RUSTDOCFLAGS="-D warnings" cargo doc "${workspace[@]}" --no-deps --all-features
    step "unit tests" cargo test --config "target.'cfg(all())'.runner = ['$PWD/tests/watchdog']" "${packages[@]}" --lib --bins --all-features
    step "doc tests" cargo test "${packages[@]}" --doc --all-features
    [ -n "$all_checks$ci" ] || return 0
    step "the tests with the default features" cargo clippy --all-targets -- -D warnings
    check_features async cli
    step "the package with the oldest Rust" package_with_oldest_rust
    step "floors: formatting" rustfmt --check --edition 2024 tests/compat/floors/{shop/src,async/examples}/*.rs
    step "recipes: formatting" cargo fmt --manifest-path tests/compat/recipes/Cargo.toml --check
    if need_tool lychee; then step "links" lychee --offline --include-fragments ./*.md docs examples/README.md; else untested "links: lychee can't be installed"; fi
    if need_tool typos; then step "spelling" typos; else untested "spelling: typos can't be installed"; fi
}

# What servers do, and the client library with them, once more with that of MariaDB 11.8.
facts_with_newer_client_on() {
    local title="facts of $1 with the client library of MariaDB 11.8" runner facts
    if [[ $(has_client_library) == libmariadb* ]] && runner=$(with_client_library_of mariadb-11.8); then
        runner=[$(sed 's/.*/"&"/' <<<"$runner" | paste -sd,)]
        facts=(env "TEST_SERVER=$1" cargo test --config "target.'cfg(all())'.runner = $runner" --test behaviour --all-features -- facts::)
        # Programs of a system whose C library is newer don't run with this one.
        if "${facts[@]}" --list >/dev/null 2>&1; then
            step "$title" "${facts[@]}"
            return
        fi
    fi
    untested "$title: it doesn't run here"
}

check_features() {
    local features
    for features; do
        step "the crate with ${features:-no features}" cargo clippy --no-default-features --features "$features" -- -D warnings
    done
}

check_the_rest() {
    local server
    check_features "" bb8 deadpool blocking {async,blocking},{fence,job,mariadb,operator} migrations quorum
    step "an async application links no C library" links_no_c_library
    step "the compiler names the feature mariadb" names_the_feature_mariadb
    step "recipes: lints" cargo clippy --manifest-path tests/compat/recipes/Cargo.toml --target-dir "$(target_folder)/recipes" --all-targets -- -D warnings
    for server in "${servers[@]}"; do
        step "recipes on $server" env "TEST_SERVER=$server" cargo test --manifest-path tests/compat/recipes/Cargo.toml --target-dir "$target/recipes"
    done
    step "model of the queue" cargo test --package queue-model
    step "model of permits" cargo test --package permit-model
    step "model of the quorum" cargo test --release --package quorum-model
    check_package
}

names_the_feature_mariadb() {
    local errors
    ! errors=$(TEST_BACKEND=mariadb cargo check --test allocations 2>&1) || return
    echo "$errors"
    [ "$(grep -c '^error\[' <<<"$errors")" = "$(grep -c 'note: .* the feature `mariadb`' <<<"$errors")" ] && grep -q '^error\[' <<<"$errors"
}

# Neither libmariadb nor libmysqlclient, and no r2d2.
links_no_c_library() {
    local crates
    crates=$(cargo tree --package async-only --edges normal --prefix none) || return
    ! grep -E '^(mysqlclient-sys|r2d2|scheduled-thread-pool) ' <<<"$crates" || return
    cargo build --quiet --package async-only && ! ldd target/debug/async-only | grep -iE 'maria|mysql'
}

# Checks what those get who depend on the crate: the package, also with the oldest dependencies that it admits,
# licences, known vulnerabilities, and whether a new version breaks the last one.
check_package() {
    package=$(mktemp -d)
    step "the package" unpack_package
    step "installation and upgrade" tests/install/run "$package" "${servers[@]}"
    step "the package with the oldest dependencies" package_with_oldest_dependencies
    check_dependencies
    step "compatibility with $baseline" check_compatibility
    rm -rf "$package"
}

unpack_package() {
    rm -f "$target"/package/*.crate
    cargo package --no-verify --allow-dirty && tar -xzf "$target"/package/diesel-named-lock-*.crate -C "$package" --strip-components 1 --touch
}

# The library and the program only: the tests' dependencies need a newer Rust.
package_with_oldest_rust() (
    package=$(mktemp -d)
    trap 'rm -rf "$package"' EXIT
    unpack_package && use_oldest_rust && check_unpacked oldest-rust --lib --bins
)

# Whatever Cargo.toml asks for, in the lowest version that it allows. The option is one of the nightly Cargo's; nothing
# is compiled that way. A lock file covers all features. So `mariadb` is removed, which needs Diesel 2.4, and Diesel and
# futures-core are raised to what the async driver needs. tests/floors.sh has Diesel 2.3.0. The program needs the newest
# diesel-async, so it is checked after an update of Diesel.
package_with_oldest_dependencies() {
    sed -i -e '/^mariadb = \[/,/\]/d' -e '/^\[dev-dependencies\./,/^$/d' -e 's/">=2.3, /">=2.3.9, /' -e 's/"0.3.17"/"0.3.31"/' "$package/Cargo.toml"
    (cd "$package" && RUSTC_BOOTSTRAP=1 cargo generate-lockfile -Z direct-minimal-versions) &&
        check_unpacked oldest-dependencies --lib &&
        cargo update --manifest-path "$package/Cargo.toml" diesel{,-async,_derives,_migrations} &&
        check_unpacked oldest-dependencies --bins
}

check_unpacked() { (cd "$package" && cargo check --locked "${@:2}" --all-features --target-dir "$target/$1"); }

# `deny.toml` says what is allowed.
check_dependencies() {
    if ! need_tool cargo-deny; then
        untested "licences and vulnerabilities of the dependencies: cargo-deny can't be had"
        return
    fi
    step "dependencies" cargo deny --log-level error check --hide-inclusion-graph bans licenses sources
    if cargo deny --log-level error fetch db; then
        step "known vulnerabilities" cargo deny check --disable-fetch advisories
    else
        untested "known vulnerabilities of the dependencies: their database can't be reached"
    fi
}

check_compatibility() {
    need_tool cargo-semver-checks || return
    # As a minor release, since a step such as from 0.2 to 0.3 would otherwise excuse every break.
    cargo semver-checks --package diesel-named-lock --all-features --baseline-rev "$baseline" --release-type minor
}

# A new user gets the newest dependencies, and a release of tokio can change what the compiler must prove about a
# future.
test_newest_dependencies() {
    local server newest=$target/newest feature_options=(--features bb8,deadpool,migrations)
    local packages=(--manifest-path "$newest/clone/Cargo.toml" --target-dir "$newest")
    rm -rf "$newest/clone" && git clone --quiet . "$newest/clone"
    cargo update --quiet --manifest-path "$newest/clone/Cargo.toml"
    build nonblocking
    for server in "${servers[@]}"; do plan "$server" "" nonblocking; done
    run_suites
}
