//! Turns the [`Facts`] that were queried from a server into a [`ServerReport`], without any I/O.
//!
//! Each check is a function that takes the facts and returns zero or more findings. [`report`] runs all checks and
//! sorts the findings by severity.

#[cfg(test)]
mod tests;

use std::time::Duration;

use super::{
    error::OperatorError,
    report::{Finding, Product, ServerReport, Severity, Topic},
    sql::facts::{Facts, OutdatedTable, Variables},
};
use crate::migration_mark::{self, Mark};

/// We assume that a section may leave its connection unused for this long. The diagnosis warns about any idle timeout
/// that is shorter.
const LONG_SECTION: Duration = Duration::from_hours(1);

pub(crate) fn report(facts: Facts) -> ServerReport {
    let checks = [
        compatible_product,
        unsupported_version,
        several_locks,
        galera,
        galera_without_majority,
        group_replication,
        replica,
        read_only,
        autocommit,
        thread_pool,
        transaction_limit,
        idle_timeouts,
        statement_limits,
        proxy,
        outdated_tables,
        unfinished_migrations,
    ];
    let mut findings: Vec<Finding> = checks.iter().flat_map(|check| check(&facts)).collect();
    findings.sort_by_key(|finding| std::cmp::Reverse(finding.severity));
    ServerReport { product: product_of(&facts), version: facts.version, findings }
}

fn finding(topic: Topic, severity: Severity, meaning: impl Into<String>, advice: impl Into<String>) -> Finding {
    Finding { topic, severity, meaning: meaning.into(), advice: advice.into() }
}

/// Creates the warning for a check whose query failed. The error's message becomes the advice.
fn undetermined(topic: Topic, what: &str, error: &OperatorError) -> Finding {
    finding(topic, Severity::Warning, format!("Could not determine whether this server is {what}."), error.to_string())
}

impl Facts {
    /// Returns whether `variable` exists and is switched on. Any value other than the known "off" values counts as on,
    /// because `READ_ONLY` has several "on" values from MariaDB 12 onward, such as `NO_LOCK`.
    fn is_on(&self, variable: &str) -> bool {
        let is_off = |value: &str| ["", "0", "OFF"].iter().any(|off| value.eq_ignore_ascii_case(off));
        self.variables.get(variable).is_some_and(|value| !is_off(value))
    }

    /// Returns the time limit that `variable` specifies. `unit` is the unit of the variable's value. Returns `None` if
    /// the limit is off or the server doesn't have the variable.
    fn limit(&self, variable: &str, unit: Duration) -> Option<Duration> {
        let count: f64 = self.variables.get(variable)?.parse().ok()?;
        (count > 0.0).then(|| unit.mul_f64(count.min(1e9)))
    }
}

fn product_of(facts: &Facts) -> Product {
    let is = |part: &str| facts.version.to_lowercase().contains(part);
    match facts.variables.contains_key("AURORA_VERSION") {
        true => Product::Aurora,
        _ if is("tidb") => Product::TiDb,
        _ if is("vitess") => Product::Vitess,
        _ if is("mariadb") => Product::MariaDb,
        _ => Product::MySql,
    }
}

/// Reports the limitations of a product that is neither MySQL nor MariaDB, but speaks their protocol.
fn compatible_product(facts: &Facts) -> Vec<Finding> {
    let new_finding = |severity, meaning, advice| vec![finding(Topic::Compatibility, severity, meaning, advice)];
    match product_of(facts) {
        Product::Aurora => new_finding(
            Severity::Info,
            "This is Amazon Aurora. Named locks are known to one instance only, and are gone after a failover.",
            "Connect to the cluster's writer endpoint, never to a reader.",
        ),
        Product::TiDb => new_finding(
            Severity::Danger,
            "This is TiDB, which does not tell which other session holds a lock, and waits only from 1 to 3600 whole seconds. This \
             crate relies on both.",
            "Don't use this crate here.",
        ),
        Product::Vitess => new_finding(
            Severity::Danger,
            "This is Vitess, which accepts lock functions in plain SELECT queries only and sends them to one shard. This crate \
             is not tested there.",
            "Don't use this crate here.",
        ),
        _ => Vec::new(),
    }
}

/// Returns the oldest supported version of `product`. The README states the same versions, and the tests run on them.
fn oldest_supported(product: Product) -> &'static str {
    if product == Product::MariaDb { "10.5" } else { "5.7.20" }
}

fn unsupported_version(facts: &Facts) -> Vec<Finding> {
    let product = product_of(facts);
    let oldest = oldest_supported(product);
    if !matches!(product, Product::MySql | Product::MariaDb) || version_number(&facts.version) >= version_number(oldest)
    {
        return Vec::new();
    }
    let advice = format!("Update to {product} {oldest} or newer.");
    vec![finding(Topic::Compatibility, Severity::Warning, "This server is older than this crate supports.", advice)]
}

fn outdated_tables(facts: &Facts) -> Vec<Finding> {
    // The advice doesn't suggest running `MIGRATIONS`. An upgrade may have been recorded as applied without having
    // changed the table, and in that case running the migrations would have no effect.
    const UPGRADE: &str = "Run `named-lock init --apply`, or the SQL of `named-lock init`, as an account with CREATE, ALTER and SELECT \
                           on the tables. Both keep all rows.";
    let describe = |OutdatedTable { name, visible_columns }: &OutdatedTable| {
        let (meaning, advice) = match (name.as_str(), visible_columns) {
            (_, 0) => (
                "has a format that this account may not see",
                "Grant SELECT on it, or check with the application's account.",
            ),
            ("named_lock_fences", _) => ("has an old format, on which `fence::check` fails", UPGRADE),
            _ => ("has an old format, on which jobs fail", UPGRADE),
        };
        finding(Topic::TableFormat, Severity::Warning, format!("The table `{name}` {meaning}."), advice)
    };
    facts.outdated_tables.iter().map(describe).collect()
}

fn unfinished_migrations(facts: &Facts) -> Vec<Finding> {
    let describe = |mark: &Mark| {
        let migration = format!("a migration (version {})", mark.version);
        let [event, advice] = migration_mark::describe(mark.step, &migration, mark.began(), &mark.clearing_statement());
        let meaning = format!("The application may fail to start, because {event}.");
        finding(Topic::UnfinishedMigration, Severity::Warning, meaning, format!("To repair it, {advice}"))
    };
    facts.unfinished_migrations.iter().map(describe).collect()
}

fn several_locks(facts: &Facts) -> Vec<Finding> {
    let product = product_of(facts);
    let minimum = if product == Product::MariaDb { [10, 0, 2] } else { [5, 7, 5] };
    vec![match version_number(&facts.version) >= minimum {
        true => finding(Topic::SeveralLocks, Severity::Info, "A session can hold several named locks at once.", ""),
        false => finding(
            Topic::SeveralLocks,
            Severity::Danger,
            "A session holds one named lock at most: acquiring a second one silently releases the first.",
            format!(
                "Update to {product} {} or newer. Until then, don't run a section inside a section.",
                oldest_supported(product)
            ),
        ),
    }]
}

fn galera(facts: &Facts) -> Vec<Finding> {
    if !facts.is_on("WSREP_ON") {
        return Vec::new();
    }
    let cluster = facts.variables.get("WSREP_CLUSTER_NAME").map_or("", String::as_str);
    vec![finding(
        Topic::Galera,
        Severity::Danger,
        format!(
            "This is a node of the Galera cluster `{cluster}`. A named lock is known to this node only. A session on another \
             node can acquire it, too."
        ),
        "Let all programs that acquire these locks use the same node, or hold each lock on a majority of the nodes: module `quorum`.",
    )]
}

fn galera_without_majority(facts: &Facts) -> Vec<Finding> {
    let Some(status) = facts.status.get("WSREP_CLUSTER_STATUS") else { return Vec::new() };
    if !facts.is_on("WSREP_ON") || status == "Primary" {
        return Vec::new();
    }
    vec![finding(
        Topic::Galera,
        Severity::Danger,
        format!(
            "This node is outside its cluster's majority (`wsrep_cluster_status` is `{status}`). It grants named locks, but \
             refuses to write, to roll back and to kill a session (error 1047)."
        ),
        "Acquire locks on a node of the majority. To kill a session here, `SET SESSION wsrep_dirty_reads = ON` first.",
    )]
}

fn group_replication(facts: &Facts) -> Vec<Finding> {
    let members = match &facts.members {
        Ok(members) => members,
        Err(error) => return vec![undetermined(Topic::GroupReplication, "in a Group Replication group", error)],
    };
    let Some(own) = members.iter().find(|member| member.is_own) else { return Vec::new() };
    let count = members.len();
    let unreachable = members.iter().filter(|member| member.state == "UNREACHABLE").count();
    let new_finding =
        |severity, meaning, advice: &str| vec![finding(Topic::GroupReplication, severity, meaning, advice)];
    if ["OFFLINE", "ERROR"].contains(&own.state.as_str()) {
        let writable =
            if facts.is_on("SUPER_READ_ONLY") { "" } else { " It accepts writes that the group does not get." };
        return new_finding(
            Severity::Danger,
            format!(
                "This server has left its Group Replication group ({}). Its named locks are not those of the group.{writable}",
                own.state
            ),
            "Acquire locks on the group's primary.",
        );
    }
    if unreachable * 2 >= count {
        return new_finding(
            Severity::Danger,
            format!(
                "This member of a Group Replication group has lost its majority ({unreachable} of {count} members are \
                 unreachable). It grants named locks, but can't commit. The others may have another primary."
            ),
            "Acquire locks on the primary of the members that have a majority.",
        );
    }
    match (facts.is_on("GROUP_REPLICATION_SINGLE_PRIMARY_MODE"), own.role.as_str()) {
        (false, _) => new_finding(
            Severity::Danger,
            format!(
                "This is a member of a Group Replication group in multi-primary mode (members: {count}). A named lock is known \
                 to this member only. A session on another member can acquire it, too."
            ),
            "Let all programs that acquire these locks use the same member, or hold each lock on a majority of the members: module `quorum`.",
        ),
        (true, "PRIMARY") => new_finding(
            Severity::Info,
            format!(
                "This is the primary of a Group Replication group (members: {count}). The next primary does not know its named \
                 locks."
            ),
            "After a failover, a section on the old primary may overlap with one on the new primary. Hold the lock on a majority of the members (module `quorum`), or fence what must not be done twice.",
        ),
        (true, _) => new_finding(
            Severity::Danger,
            format!(
                "This is a secondary of a Group Replication group (members: {count}). Its named locks are not those of the \
                 primary."
            ),
            "Acquire locks on the primary.",
        ),
    }
}

fn replica(facts: &Facts) -> Vec<Finding> {
    match &facts.replication_sources {
        Err(error) => vec![undetermined(Topic::Replica, "a replica", error)],
        Ok(replication_sources) if replication_sources.is_empty() => Vec::new(),
        Ok(replication_sources) => vec![finding(
            Topic::Replica,
            Severity::Danger,
            format!(
                "This server replicates from {}. Its named locks are not those of the primary.",
                replication_sources.join(", ")
            ),
            "Acquire locks on the primary, or on a majority of all servers (module `quorum`). Make sure that no proxy or driver sends their statements to replicas, although they are `SELECT`s.",
        )],
    }
}

fn read_only(facts: &Facts) -> Vec<Finding> {
    let variables = ["INNODB_READ_ONLY", "SUPER_READ_ONLY", "READ_ONLY"];
    let Some(variable) = variables.iter().find(|variable| facts.is_on(variable)) else { return Vec::new() };
    vec![finding(
        Topic::ReadOnly,
        Severity::Danger,
        format!(
            "This server refuses writes (`{}`), but grants named locks. Most likely other programs acquire their locks on another server.",
            variable.to_lowercase()
        ),
        "Acquire locks on the writable server.",
    )]
}

fn autocommit(facts: &Facts) -> Vec<Finding> {
    let is_off =
        |variables: &Variables| variables.get("AUTOCOMMIT").is_some_and(|value| value == "OFF" || value == "0");
    let (severity, affected) = match (is_off(&facts.variables), is_off(&facts.global_variables)) {
        (true, _) => (Severity::Danger, "this session"),
        (false, true) => (Severity::Warning, "new sessions"),
        (false, false) => return Vec::new(),
    };
    vec![finding(
        Topic::Autocommit,
        severity,
        format!(
            "In {affected}, a statement outside a transaction commits nothing (`autocommit` is off). What a section writes in such a \
             statement is rolled back, or committed after the lock is released."
        ),
        "Run `SET GLOBAL autocommit = ON`, and `SET autocommit = ON` in each open session. Also put `autocommit = 1` \
         into the server's configuration, or a restart undoes it. Or use `with_named_lock_transaction`, so that \
         a section both reads and writes in a new transaction.",
    )]
}

fn thread_pool(facts: &Facts) -> Vec<Finding> {
    if facts.variables.get("THREAD_HANDLING").is_none_or(|handling| handling != "pool-of-threads") {
        return Vec::new();
    }
    let number =
        |variable: &str| facts.variables.get(variable).and_then(|value| value.parse().ok()).unwrap_or(u64::MAX);
    let (threads, connections) = (number("THREAD_POOL_MAX_THREADS"), number("MAX_CONNECTIONS"));
    let severity = if threads < connections { Severity::Warning } else { Severity::Info };
    vec![finding(
        Topic::ThreadPool,
        severity,
        format!(
            "The server runs sessions on a pool of {threads} threads at most (`thread_handling`). Each session that waits for a \
             lock occupies a thread. If all threads wait, the holder gets none, and releases its lock only after they time out."
        ),
        "Let threads of a process wait in a `NamedLockPool`, and keep `thread_pool_max_threads` above the number of waiters.",
    )]
}

/// Reports the limit of MySQL's thread pool plugin. The finding is only informational, because the limit matters only
/// if many sessions wait at once.
fn transaction_limit(facts: &Facts) -> Vec<Finding> {
    let Some(limit) = facts.variables.get("THREAD_POOL_MAX_TRANSACTIONS_LIMIT").filter(|limit| *limit != "0") else {
        return Vec::new();
    };
    vec![finding(
        Topic::ThreadPool,
        Severity::Info,
        format!(
            "The server's thread pool runs {limit} transactions at once (`thread_pool_max_transactions_limit`). Each session \
             that waits for a lock counts as one. If the waiters reach the limit, the holder may stall, and waiters may time out."
        ),
        "Let threads of a process wait in a `NamedLockPool`, and keep `thread_pool_max_transactions_limit` well above the number of waiters.",
    )]
}

fn idle_timeouts(facts: &Facts) -> Vec<Finding> {
    let warn_if_short = |variable: &str, when: &str| {
        let limit = facts.limit(variable, Duration::from_secs(1)).filter(|limit| *limit < LONG_SECTION)?;
        let variable = variable.to_lowercase();
        Some(finding(
            Topic::IdleTimeout,
            Severity::Warning,
            format!("The server kills a session that is idle for {limit:?} {when}(`{variable}`), and frees its locks."),
            format!(
                "If a closure can be idle that long, raise this variable with `SET SESSION {variable} = …`, or ping the connection."
            ),
        ))
    };
    let mut findings = Vec::from_iter(warn_if_short("WAIT_TIMEOUT", ""));
    // On MariaDB, each of these two variables replaces `idle_transaction_timeout` for its kind of transaction.
    let (before_write, after_write) = ("IDLE_READONLY_TRANSACTION_TIMEOUT", "IDLE_WRITE_TRANSACTION_TIMEOUT");
    if !(facts.is_on(before_write) && facts.is_on(after_write)) {
        findings.extend(warn_if_short("IDLE_TRANSACTION_TIMEOUT", "inside a transaction "));
    }
    findings.extend(warn_if_short(before_write, "inside a transaction that has not written "));
    findings.extend(warn_if_short(after_write, "inside a transaction that has written "));
    if let Some(limit) = facts.limit("WAIT_TIMEOUT", Duration::from_secs(1)) {
        let meaning = format!("A host that vanishes keeps its locks for {limit:?} (`wait_timeout`).");
        findings.push(finding(Topic::IdleTimeout, Severity::Info, meaning, ""));
    }
    findings
}

fn statement_limits(facts: &Facts) -> Vec<Finding> {
    let new_finding = |severity, meaning: String, variable| {
        let advice = format!("Keep the locks' timeouts below it, or `SET SESSION {variable} = 0`.");
        finding(Topic::StatementTimeLimit, severity, meaning, advice)
    };
    let select_limit = facts.limit("MAX_EXECUTION_TIME", Duration::from_millis(1)).map(|limit| {
        let meaning = format!(
            "A `SELECT` may run for {limit:?} (`max_execution_time`): a section that waits longer for its lock queues again, at the end."
        );
        new_finding(Severity::Info, meaning, "max_execution_time")
    });
    let statement_limit = facts.limit("MAX_STATEMENT_TIME", Duration::from_secs(1)).map(|limit| {
        let meaning = format!(
            "A statement may run for {limit:?} (`max_statement_time`): a section that waits longer for its lock gets `Interrupted`."
        );
        new_finding(Severity::Warning, meaning, "max_statement_time")
    });
    select_limit.into_iter().chain(statement_limit).collect()
}

fn proxy(facts: &Facts) -> Vec<Finding> {
    let new_finding = |severity, meaning, advice| vec![finding(Topic::Proxy, severity, meaning, advice)];
    if facts.servers.windows(2).any(|pair| pair[0] != pair[1]) {
        return new_finding(
            Severity::Danger,
            "One connection uses several servers: a proxy in between splits reads from writes. The lock may be acquired on one \
             server while the closure writes on another.",
            "Use an account or a port for which the proxy sends everything to the primary.",
        );
    }
    if facts.connection_ids.windows(2).any(|pair| pair[0] != pair[1]) {
        return new_finding(
            Severity::Danger,
            "One connection uses several sessions of the server: a proxy in between chooses a session for each statement. The \
             lock may be acquired in one session while the closure runs in another.",
            "Connect to the server itself, or make the proxy keep a session for each client (ProxySQL: `multiplex`).",
        );
    }
    if facts.via_router {
        return new_finding(
            Severity::Warning,
            "The connection goes through MySQL Router. It may route the next connection to another server. It cuts the connection if a prepared \
             statement fails after its columns were sent, as `GET_LOCK` with a fraction of a second does.",
            "Use timeouts of whole seconds; see the guide \"servers and proxies\". A direct connection to the server is safest.",
        );
    }
    let version_texts = [Some(&facts.version), facts.variables.get("VERSION_COMMENT")].into_iter().flatten();
    let names = ["proxysql", "maxscale"];
    match version_texts.map(|text| text.to_lowercase()).any(|text| names.iter().any(|name| text.contains(name))) {
        true => new_finding(
            Severity::Warning,
            "The connection goes through a proxy. It must send all statements of a connection to one session of one server, from the acquire \
             of a lock to its release.",
            "See the guide \"servers and proxies\". A direct connection to the server is safest.",
        ),
        false => Vec::new(),
    }
}

/// Parses the major, minor and patch numbers of a version string. Skips the prefix `5.5.5-`, which some servers add for
/// compatibility with old replicas.
fn version_number(version: &str) -> [u32; 3] {
    let version = version.trim_prefix("5.5.5-");
    let mut numbers = version.split(|c: char| !c.is_ascii_digit()).map(|number| number.parse().unwrap_or(0));
    std::array::from_fn(|_| numbers.next().unwrap_or(0))
}
