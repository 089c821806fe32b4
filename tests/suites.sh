# shellcheck shell=bash
# Builds the test suites and runs several at once, since most tests spend their time waiting. tests/run sources this
# file.

# These suites can run on any server that is given by URL, except for the tests in `private_server_tests`, which start
# their own.
portable_suites=(behaviour nonblocking pool permits job fence leadership migration timeouts)
private_server_tests=(
    a_commit_before_the_job_that_fails a_server_that_prepares_no_more a_session_that_did_not_respond after_a_crash
    after_a_timeout_with_a_part_of_a_second another_server if_no_connection_can_be_opened on_a_server_without_autocommit
    on_galera_a_migration that_a_read_only_server_refuses that_the_accounts_limit_refuses
    after_a_commit_is_killed_during_a_backup aborted_transactions:: unfinished_transactions:: reset_counters::
    a_write_that_gtid_consistency_refuses
)
feature_suites=(quorum cli operator guides "${portable_suites[@]}")
# Only --full runs the tests that match these patterns. They cover the tests that inject many faults or use proxies, and
# most of those that start several servers.
expensive_tests=(
    clusters:: each_statement:: galera:: group:: haproxy:: members:: nodes:: rivals:: router:: slow:: standbys::
    storm:: unreachable_for_the_idle_limit
)
# These tests need a group or a server with unusual settings, so --full and --ci skip them too. --all-checks runs them
# on the main servers, and --all-servers on the other releases.
release_tests=(special_servers::)
slow_suites=(quorum examples torture cli nonblocking faults job behaviour)
# This suite allows a timeout to be only 50 ms late, so it runs before the other suites of its stage, on one server at a
# time.
solo_suite=timeouts

# For the other server releases, the MariaDB backend and the bundled client, --ci runs only the tests whose results can
# differ there. The three lists below name them. --release also runs the rest.
#
# Another server release may reject our SQL, or differ in how it waits, fails and lists locks. Each entry is a suite,
# followed by patterns for the tests that send its feature's statements. The other tests check what the client does with
# the results.
ci_release_tests=(
    "behaviour facts:: waiting:: interrupted:: names:: several:: session_settings:: errors::"
    "cli outages:: authentication:: challenges:: piles::waiting_runs_keep" "fence tokens:: checks::"
    "job keys:: periods:: maintenance:: other_engines::" "leadership terms::"
    "migration own_tables:: upgrade:: restored:: marks:: no_repair:: locks::the_guides_query"
    "operator listing:: report:: privileges::" "permits holders:: shared::" "quorum costs::"
    "timeouts timeout"
)
# A Diesel backend binds values, reads rows and maps errors, in both the blocking and the async driver. Jobs also use
# time values, and migrations have separate functions for each backend.
ci_backend_suites=(behaviour nonblocking job migration timeouts)
# Client libraries differ in their behaviour after a failed or interrupted statement, and in how they run batches.
ci_client_suites=(behaviour migration timeouts)

# Cargo commands always select both packages. Another selection would enable other features, and so rebuild the
# dependencies.
packages=(--package diesel-named-lock --package test-server)
cores=$(getconf _NPROCESSORS_ONLN)
workers=6
feature_options=(--all-features)
client=
newest=
planned=()
planned_solo=()

# Builds the named suites with the client library $client, and stores their names in the array `built`.
build() {
    say "building the tests${client:+ with the $client client library}, which takes minutes the first time"
    cargo build --quiet --message-format json-render-diagnostics "${packages[@]}" --bins "${@/#/--test=}" \
        "${feature_options[@]}" ${client:+--features "mysqlclient-sys/$client"} |
        sed -nE 's/.*"kind":\["test"\].*"name":"([^"]*)".*"executable":"([^"]*)".*/\1 \2/p' >"$logs/programs"
    read -ra built <<<"$(cut -d' ' -f1 "$logs/programs" | tr '\n' ' ')"
    [ ${#built[@]} -gt 0 ] || fail "cargo has built no test program"
}

# Queues suites for `run_suites`. $1 is the server, $2 holds the arguments for the test programs, and the other
# arguments are suites. Empty suite names are ignored.
plan() {
    local server=$1 options=$2 title="the given server" suite
    if [ "$server" != given ]; then
        [ -s "$logs/$server.version" ] || "$target/debug/test-server" "$server" >"$logs/$server.version" || fail "the server $server doesn't start"
        # The output of test-server begins with the product and the version.
        title=$(<"$logs/$server.version")
        title=${title%%[-$'\n']*}${client:+ with the $client libmysqlclient}${TEST_BACKEND:+ with the $TEST_BACKEND backend}${newest:+ with the newest dependencies}
    fi
    for suite in "${@:3}"; do
        case $suite in
            "") ;;
            "$solo_suite") planned_solo+=("$server|$title|$suite|$options") ;;
            *) planned+=("$server|$title|$suite|$options") ;;
        esac
    done
}

# Queues the tests for $1, a server release other than the two main ones.
plan_on_release() {
    local tests options=${expensive_tests[*]/#/--skip }
    # On MySQL 5.7, a killed session may hang if a client connects at that moment. So the tests run one at a time, and
    # those that connect during a KILL are skipped.
    [ "$1" != mysql-5.7 ] || options+=" --test-threads 1 --skip group_confirmation::"
    if [ -n "$ci" ]; then
        for tests in "${ci_release_tests[@]}"; do plan "$1" "$options ${tests#* }" "${tests%% *}"; done
        return
    fi
    plan "$1" "$options" "${feature_suites[@]:1}"
    # Most other tests of the quorum start three servers each.
    plan "$1" "$options costs:: home::a_section home::a_guard" quorum
}

plan_on_url() {
    given_url=$1
    plan given "${private_server_tests[*]/#/--skip } ${expensive_tests[*]/#/--skip }" "${portable_suites[@]}"
    # Run one suite at a time and with few threads, because all suites share this server's connection limit.
    workers=1 cores=1
}

run_suites() {
    start_suites
    finish_suites
}

# Runs `solo_suite` if it is queued, and then starts workers that run the other queued suites in the background. A
# worker claims a suite by creating a folder, which only one worker can do.
start_suites() {
    local entry worker index claims
    for entry in "${planned_solo[@]}"; do run_suite "$entry"; done
    claims=$(mktemp -d "$logs/claims.XXXXXX")
    running=()
    # Job control puts each worker in its own process group, so that an interrupted run can kill the worker together
    # with its tests.
    set -m
    for ((worker = 0; worker < workers; worker++)); do
        for index in "${!planned[@]}"; do
            if mkdir "$claims/$index" 2>/dev/null; then run_suite "${planned[index]}"; fi
        done &
        running+=($!)
    done
    set +m
    trap 'kill -- "${running[@]/#/-}" 2>/dev/null' EXIT
}

finish_suites() {
    local worker
    for worker in "${running[@]}"; do wait "$worker"; done
    trap - EXIT
    planned=() planned_solo=()
}

run_suite() {
    local server title suite options log watchdog passed failed skipped status=0 start=$SECONDS
    local threads=$((cores > 2 ? 8 : 4 * cores))
    IFS='|' read -r server title suite options <<<"$1"
    log=$logs/$server${client:+-$client}${TEST_BACKEND:+-$TEST_BACKEND}${newest:+-newest}-$suite.log
    # Most tests of the quorum start three or more servers, and each MySQL server takes about 400 MiB of memory.
    [ "$suite" != quorum ] || threads=4
    [[ " $options ${arguments[*]}" == *" --test-threads"* ]] || options+=" --test-threads $threads"
    # The long torture run gets no watchdog, because it prints nothing until it ends and has its own time limits.
    [ -n "$torture" ] || watchdog=tests/watchdog
    # shellcheck disable=SC2086 # The options are words.
    TEST_SERVER=$server env ${given_url:+"DATABASE_URL=$given_url"} $watchdog "$(sed -n "s/^$suite //p" "$logs/programs")" \
        $options "${arguments[@]}" >"$log" 2>&1 || status=$?
    [ -z "$torture" ] || cat "$log"
    read -r passed failed <<<"$(awk '/^test result: / { passed = $4; failed = $6 } END { print passed + 0, failed + 0 }' "$log")"
    skipped=$(grep -c 'SKIPPED: ' "$log") || true
    passed=$((passed - skipped))
    if [ "$status" != 0 ]; then
        failed=$((failed > 0 ? failed : 1))
        echo "FAILED on $title: $suite, with status $status$(failures <"$log")" >>"$logs/failures"
    fi
    printf '%s\t%d\t%d\t%d\n' "$title" "$passed" "$failed" "$skipped" >>"$logs/results"
    say "$title, $suite: $passed passed, $failed failed, $skipped skipped ($((SECONDS - start)) s)"
}

# Prints the failed tests of a log, each with the end of its message and without its backtrace.
failures() {
    awk '
        function flush(  line) {
            for (line = size > 12 ? size - 11 : 1; line <= size; line++) print "    " substr(message[line], 1, 300)
            size = 0
        }
        BEGIN { print "" }
        /^---- .+ ----$/ { flush(); print "  " $2; reads = listed = 1; next }
        /^HANGS: / { print "  " $0 }
        /^failures:$/ { flush(); reads = listed = 0 }
        /^(stack backtrace:|note: )/ { reads = 0 }
        /panicked at |^Error: / { reads = listed }
        reads && NF { message[++size] = $0 }'
}

# Checks that each name pattern in this file matches a test. Otherwise a pattern would silently select nothing after a
# test is renamed.
names_select_tests() {
    local tests name
    tests=$(while read -r _ program; do "$program" --list; done <"$logs/programs") || return
    for name in "${private_server_tests[@]}" "${expensive_tests[@]}" "${release_tests[@]}" ${ci_release_tests[*]#* }; do
        [[ $tests == *"$name"* ]] || { echo "no test has the name $name" && return 1; }
    done
}
