"""Formats benchmark results, which it reads from standard input as one line of JSON per case and server.

It prints the tables, or writes docs/benchmarks.md if it is given `--page`.
"""

import json
import sys
from collections import defaultdict
from pathlib import Path

from machine import facts

# A row is marked as noisy if its spread exceeds MAX_SPREAD, or if other processes used more than MAX_OTHERS CPUs on
# average while its case ran.
MAX_SPREAD = 0.25
MAX_OTHERS = 0.1

HEAD = """# Benchmarks

This page shows what a lock costs with this crate, compared with other libraries and with hand-written SQL. Except for
counts, each value is the median of several rounds. The column *ratio* compares a row with the first row of its table,
round by round. The [method](#method) describes the setup, and explains the percentages in parentheses."""

REQUEST = """\
A *request* is the work that an async service does for one caller: it checks out a connection from bb8, acquires the
lock, runs one query and releases the lock. Each round trip to the server takes 1 ms. distributed-lock-mysql holds its
lock on a connection from its own pool, so it needs a second checkout for the query. In the tables for 8 tasks, each
value is the elapsed time divided by the number of requests."""

MIGRATIONS = """\
Four of five migrations create or alter a table. The tables are empty, so real migrations take longer, while the mark
costs the same. All migrations run through the Unix socket. The server flushes each commit to the disk, and MySQL also
writes its binary log."""

MONITORING = """\
These are the times of `SingletonJob::alarms`, for a job with one key that was given up. The index is the ledger's
`unsuccessful_runs`."""

PERMITS = """\
`Permits` is compared with two semaphores that are built on a table. One reads a counter with `FOR UPDATE`, and the
other locks one row per permit with `SKIP LOCKED`. Both poll every 2 ms."""

CHARTED = "Uncontended section, blocking"
CHART = "![Time of an uncontended blocking section](benchmark.svg)"

# The tables on the page, each with the text that precedes it. These are the tables that help a user to choose a library
# or an option. Their cases must be listed in `page_cases` in benches/run.
PAGE = {
    CHARTED: CHART,
    "Uncontended section, async": "",
    "A request: one task, default pools": REQUEST,
    "A request: 8 tasks on one lock, default pools": "",
    "A request: one task, no checkout tests": "",
    "A request: 8 tasks on one lock, no checkout tests": "",
    "Round trips, blocking": "",
    "Round trips, async": "",
    "Locked transaction: 4 clients, one `UPDATE`, 1 ms a round trip": "",
    "16 threads, one lock, one `SELECT`": "",
    "The same, 1 ms a round trip": "",
    "Quorum, 1 ms a round trip": "",
    "100 sessions, 3 permits, 5 ms of work": PERMITS,
    "100 migrations of a schema": MIGRATIONS,
    "100 migrations that each update one row": "",
    "A start with 100 migrations and none pending": "",
    "Monitoring a job with many keys": MONITORING,
}

METHOD = f"""## Method

* **The percentage in parentheses** is the spread between the rounds: their interquartile range divided by their median.
  In a table's first row, and in tables without a ratio, the percentage is the spread of the measured value. Elsewhere,
  it is the spread of the ratio. Counts have no spread.
* **A result is marked as noisy** if its spread is above {MAX_SPREAD:.0%}, or if other processes used more
  than {MAX_OTHERS} CPUs during the measurement.
* **Uncontended sections** run on warm connections through the Unix socket, with the client and the server pinned to one
  CPU. Each round measures the rows in a random order. The quorum and the contended cases are not pinned.
* **Rows marked as bare** send only `GET_LOCK` and `RELEASE_LOCK`, as prepared statements. This crate's statements also
  check the session's locks and its state, such as an open transaction or a read-only server.
* **The other libraries** run without TLS. They reuse their lock object and their connection, except for PyMySQLLock,
  which opens a new connection for every acquire.
* **Network latency** is simulated by a proxy that delays each message. Round trips are counted by the server.

`benches/run` measures these tables and writes this page. `benches/run --help` lists further cases, such as fairness and
thousands of locks. The tables come from this run:"""


def main():
    tables = defaultdict(list)
    for line in sys.stdin:
        case = json.loads(line)
        for figure in case["figures"]:
            tables[figure["table"]].append(figure | {"others": case["others"]})
    if sys.argv[1:] == ["--page"]:
        write_page(tables)
    else:
        print(*(section(title, figures) for title, figures in tables.items()), sep="\n\n", end="\n\n")
        for figures in tables.values():
            print_parts(figures)


def section(title, figures, introduction=""):
    return "\n\n".join(filter(None, [f"## {title}", introduction, table(figures)]))


def write_page(tables):
    # Import the chart module only here, so that printing a case doesn't need matplotlib.
    from chart import draw

    sections = [section(title, tables[title], introduction) for title, introduction in PAGE.items()]
    machine = "\n".join(f"* {name}: {fact}" for name, fact in facts().items())
    Path("docs/benchmarks.md").write_text("\n\n".join([HEAD, *sections, METHOD, machine]) + "\n")
    draw(tables[CHARTED], "docs/benchmark.svg")


def print_parts(figures):
    for figure in figures:
        if parts := [f"{name} {value:,.0f}" for name, value in figure["parts"]]:
            print(f"{figure['server']}, {figure['row']}: {'; '.join(parts)}")


def table(figures):
    head, rows = ["measured"], defaultdict(list)
    for server in dict.fromkeys(figure["server"] for figure in figures):
        head += [server, "ratio"] if figures[0]["ratio"] else [server]
    for figure in figures:
        rows[figure["row"]] += cells(figure)
    lines = (f"| {' | '.join([title, *row])} |" for title, row in rows.items())
    return "\n".join([f"| {' | '.join(head)} |", "|---|" + "--:|" * (len(head) - 1), *lines])


def cells(figure):
    value, unit, spread = figure["value"], figure["unit"], figure["spread"]
    texts = [f"{value:,.{1 if unit and value < 100 else 0}f} {unit}".strip()]
    if figure["ratio"]:
        texts.append(f"{figure['ratio']:,.2f}")
    if spread is not None:
        is_noisy = spread > MAX_SPREAD or figure["others"] > MAX_OTHERS
        texts[-1] += f" ({spread:.0%}{', noisy' if is_noisy else ''})"
    return texts


if __name__ == "__main__":
    main()
