# shellcheck shell=bash
# The checks that tests/run performs in addition to the test suites. tests/run sources this file.
#
# A tool that is unavailable is reported at the end, and does not fail the run.

# Runs the command in the remaining arguments under the title $1. A failure is recorded for the final report, so that
# the other checks still run.
step() {
    local title=$1 log=$logs/${1//[^a-zA-Z0-9.]/-}.log
    say "$title"
    "${@:2}" >"$log" 2>&1 || printf 'FAILED: %s\n%s\n' "$title" "$(tail -n 60 "$log" | sed 's/^/    /')" >>"$logs/failures"
}

check() {
    local server workspace=(--workspace)
    # The dependencies of these packages take minutes to build, so only --all-checks and --ci include them.
    [ -n "$all_checks$ci" ] || workspace+=(--exclude={async-only,'*-model'})
    # Run the checks at a lower priority. The suites that are already running keep their normal priority.
    renice -n 10 $$ >/dev/null
    step "the names in suites.sh" names_select_tests
    step "formatting" cargo fmt --all --check
    step "lints" cargo clippy "${workspace[@]}" --all-targets --all-features -- -D warnings
    step "documentation" env RUSTDOCFLAGS="-D warnings" cargo doc "${workspace[@]}" --no-deps --all-features
    step "unit tests" cargo test --config "target.'cfg(all())'.runner = ['$PWD/tests/watchdog']" "${packages[@]}" --lib --bins --all-features
    step "doc tests" cargo test "${packages[@]}" --doc --all-features
    [ -n "$all_checks$ci" ] || return 0
    step "the tests with the default features" cargo clippy --all-targets -- -D warnings
    step "documentation with the default features" env RUSTDOCFLAGS="-D warnings" cargo doc --no-deps
    check_features async cli
    step "the package compiles" package_compiles
    step "hints: formatting" cargo fmt --manifest-path tests/compat/hints/Cargo.toml --check
    step "recipes: formatting" cargo fmt --manifest-path tests/compat/recipes/Cargo.toml --check
    if need_tool lychee; then step "links" lychee --offline --include-fragments ./*.md docs examples/README.md; else untested "links: lychee can't be installed"; fi
    if need_tool typos; then step "spelling" typos; else untested "spelling: typos can't be installed"; fi
}

# Runs the `facts` tests, which record how servers and client libraries behave, on the server $1 with the client library
# of MariaDB 11.8.
facts_with_newer_client_on() {
    local title="facts of $1 with the client library of MariaDB 11.8" runner facts
    if [[ $(has_client_library) == libmariadb* ]] && runner=$(with_client_library_of mariadb-11.8); then
        runner=[$(sed 's/.*/"&"/' <<<"$runner" | paste -sd,)]
        facts=(env "TEST_SERVER=$1" cargo test --config "target.'cfg(all())'.runner = $runner" --test behaviour --all-features -- facts::)
        # The runner also uses the glibc that was unpacked with MariaDB 11.8. Programs built against a newer glibc
        # can't run with it, so first check that the test program starts.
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
    step "the compiler's hints" check_hints
    pkg-config --exists sqlite3 || install_packages "SQLite, for an application with two backends" libsqlite3-dev
    step "recipes: lints" cargo clippy --manifest-path tests/compat/recipes/Cargo.toml --target-dir "$(target_folder)/recipes" --all-targets -- -D warnings
    for server in "${servers[@]}"; do
        step "recipes on $server" env "TEST_SERVER=$server" cargo test --manifest-path tests/compat/recipes/Cargo.toml --target-dir "$target/recipes"
    done
    step "model of the queue" cargo test --package queue-model
    step "model of permits" cargo test --package permit-model
    step "model of the quorum" cargo test --release --package quorum-model
    check_package
}

# Uses Diesel's MariaDB backend without the crate's feature `mariadb`, and checks that each compile error has a note
# that names the feature.
names_the_feature_mariadb() {
    local errors
    ! errors=$(TEST_BACKEND=mariadb cargo check --test allocations 2>&1) || return
    echo "$errors"
    [ "$(grep -c '^error\[' <<<"$errors")" = "$(grep -c 'note: .* the feature `mariadb`' <<<"$errors")" ] && grep -q '^error\[' <<<"$errors"
}

# Compiles the examples in tests/compat/hints, which must fail. Each error must include the hint on the example's first
# line, either in a note or in a comment of the crate that the compiler quotes.
check_hints() {
    local file errors hints=$target/hints/package
    rm -rf "$hints" && mkdir -p "$hints" && cp -R Cargo.lock tests/compat/hints/* "$hints" &&
        cargo add --quiet --manifest-path "$hints/Cargo.toml" --path "$PWD" --features async,migrations || return
    for file in "$hints"/examples/*.rs; do
        errors=$(cargo check --manifest-path "$hints/Cargo.toml" --target-dir "$target/hints" --example "$(basename "$file" .rs)" 2>&1)
        echo "$errors"
        awk -v hint="$(sed -n '1s|^//! ||p' "$file")" '
            /^error(\[|: future)/ { errors++ } /(help|note): |, \/\/ / && index($0, hint) { hints++ }
            END { exit !(errors && hints == errors) }' <<<"$errors" || return
    done
}

# Checks that an async-only application depends on neither libmariadb, libmysqlclient nor r2d2.
links_no_c_library() {
    local crates
    crates=$(cargo tree --package async-only --edges normal --prefix none) || return
    ! grep -E '^(mysqlclient-sys|r2d2|scheduled-thread-pool) ' <<<"$crates" || return
    cargo build --quiet --package async-only && ! ldd target/debug/async-only | grep -iE 'maria|mysql'
}

# Checks the crate as its users receive it: installation from the package, licences and known vulnerabilities.
check_package() {
    package=$(mktemp -d)
    step "the package" unpack_package
    step "installation and upgrade" tests/install/run "$package" "${servers[@]}"
    check_dependencies
    rm -rf "$package"
}

unpack_package() {
    rm -f "$target"/package/*.crate
    cargo package --no-verify --allow-dirty && tar -xzf "$target"/package/diesel-named-lock-*.crate -C "$package" --strip-components 1 --touch
}

# Checks that the package contains every file that the library and the program need.
package_compiles() (
    package=$(mktemp -d)
    trap 'rm -rf "$package"' EXIT
    unpack_package && cd "$package" && cargo check --locked --lib --bins --all-features --target-dir "$target"
)

# Checks the dependencies' licences, sources and known vulnerabilities against the rules in `deny.toml`.
check_dependencies() {
    if ! need_tool cargo-deny; then
        untested "licences and vulnerabilities of the dependencies: cargo-deny can't be had"
        return
    fi
    step "dependencies" cargo deny --log-level error check --hide-inclusion-graph bans licenses sources
    if cargo deny --log-level error fetch db; then
        step "known vulnerabilities" cargo deny check advisories
    else
        untested "known vulnerabilities of the dependencies: their database can't be reached"
    fi
}

# Runs the async suite with the newest dependencies, which a new user would get. A new release of tokio can change what
# the compiler must prove about a future.
test_newest_dependencies() {
    local server newest=$target/newest feature_options=(--features bb8,deadpool,migrations)
    local packages=(--manifest-path "$newest/clone/Cargo.toml" --target-dir "$newest")
    rm -rf "$newest/clone" && git clone --quiet . "$newest/clone"
    cargo update --quiet --manifest-path "$newest/clone/Cargo.toml"
    build nonblocking
    for server in "${servers[@]}"; do plan "$server" "" nonblocking; done
    run_suites
}
