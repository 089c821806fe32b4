# shellcheck shell=bash
# Tests the library with the oldest dependency versions that it supports, its "floors". The tests run in copies of the
# applications in tests/compat/floors, which get the crate from the last commit. tests/run sources this file.

test_floors() {
    local server floors=$target/floors shop_suites=(behaviour fence job migration operator timeouts)
    [ -z "$ci" ] || shop_suites=("${ci_floor_suites[@]}")
    pkg-config --exists sqlite3 || install_packages "SQLite, for an application with two backends" libsqlite3-dev
    rm -rf "$floors"/{async,clone,shop} && mkdir -p "$floors"
    cp -R tests/compat/floors/{async,shop} "$floors" && ln -s "$PWD" "$floors/clone"

    step "the crate is added without changing a locked package" add_to_shop
    test_in shop "" "${shop_suites[@]}"
    step "the suites have run on the application's packages" keeps_locked_packages
    [ -n "$ci" ] || step "floors: lints" cargo clippy --manifest-path "$floors/shop/Cargo.toml" --target-dir "$floors" -- -D warnings
    step "an existing application on SQLite" sells_down_to 41 1 :memory:
    for server in "${servers[@]}"; do step "three instances of an existing application on $server" run_shop_on "$server"; done

    cargo add --quiet --manifest-path "$floors/async/Cargo.toml" diesel-named-lock --git "file://$PWD" --features bb8,deadpool,migrations
    if [ -n "$ci" ]; then
        step "the crate compiles on the floors of async" \
            cargo check --manifest-path "$floors/async/Cargo.toml" --target-dir "$floors" --package diesel-named-lock
    else
        test_in async async,testkit/async nonblocking job migration
        step "the compiler's hints" check_hints
    fi
}

# Adds the crate to the application `shop`, and checks that no other package in its lock file has changed.
add_to_shop() (
    CLONE=$PWD
    (cd "$floors/shop" && add_with_migrations --git "file://$CLONE" && cargo fetch) &&
        diff <(locked_packages tests/compat/floors/shop) <(locked_packages "$floors/shop" | grep -v '^diesel-named-lock ')
)

# Fails if a package from the original lock file of `shop` has been replaced, and prints each such package.
keeps_locked_packages() { ! locked_packages tests/compat/floors/shop | grep -vxFf <(locked_packages "$floors/shop"); }

locked_packages() { awk -F '"' '/^name = / { name = $2 } /^version = "/ { print name, $2 }' "$1/Cargo.lock"; }

# Builds and runs suites with the dependencies of the application $1 and the features $2. The other arguments are the
# suites.
test_in() {
    local server application=$1 packages=(--manifest-path "$floors/$1/Cargo.toml" --target-dir "$floors") feature_options=(--features "$2")
    cat tests/compat/floors/suites.toml >>"$floors/$1/Cargo.toml"
    build "${@:3}"
    for server in "${servers[@]}"; do
        # --ci skips MySQL here, because the differences between Diesel versions are the same on both servers.
        [[ -n $ci && $server == mysql ]] || plan "$server" "${expensive_tests[*]/#/--skip } ${release_tests[*]/#/--skip }" "${built[@]}"
    done
    run_suites
}

run_shop_on() (
    start_server "$1" && sells_down_to 1 3 "$url"
)

# Runs $2 instances of `shop` at once on the database URL $3. Checks that together they migrate, seed and report exactly
# once, and sell each item from 60 down to $1 exactly once.
sells_down_to() {
    seq "$2" | DATABASE_URL=$3 xargs -n 1 -P "$2" "$floors/debug/shop" | sort -n |
        diff - <(printf '%s\n' migrated 'reported 1 product' seeded && seq "$1" 60)
}

# Checks the compiler's hints for the examples, which must fail to compile. Each error must include the hint on the
# example's first line, and none may mention the deprecated `MysqlSession`.
check_hints() {
    local file errors
    for file in "$floors"/async/examples/*.rs; do
        errors=$(cargo build --manifest-path "$floors/async/Cargo.toml" --target-dir "$floors" --features async \
            --example "$(basename "$file" .rs)" 2>&1)
        echo "$errors"
        awk -v hint="$(sed -n '1s|^//! ||p' "$file")" '
            /^error\[/ { errors++ } /(help|note): / && index($0, hint) { hints++ } /MysqlSession/ { retired++ }
            END { exit !(errors && hints == errors && !retired) }' <<<"$errors" || return
    done
}
