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

This page shows what a lock costs with this crate, compared with other libraries and with hand-written SQL. The command
`benches/run` measures everything and writes this page, and `benches/run CASE` prints the tables of one case.

Except for counts, each value is the median of several rounds. The column *ratio* compares a row with the first row of
its table, round by round. The [method](#method) describes the setup, and explains the percentages in parentheses.

The results below come from this run:"""

REQUEST = """\
In the first tables, a *request* is the work that an async service does for one caller: it checks out a connection from
bb8, acquires the lock, runs one query and releases the lock. Each round trip to the server takes 1 ms. In the tables
for 8 tasks, each value is the elapsed time divided by the number of requests.

distributed-lock-mysql holds its lock on a connection from its own pool, so it needs a second checkout for the query.
For the cost of a lock without a network, see the tables of *uncontended* sections."""

CHARTED = "Uncontended section, blocking"
CHART = "![Time of an uncontended blocking section](benchmark.svg)"

METHOD = f"""## Method

* **The percentage in parentheses** is the spread between the rounds: their interquartile range divided by their median.
  In a table's first row, and in tables without a ratio, the percentage is the spread of the measured value. Elsewhere,
  it is the spread of the ratio. Counts have no spread.
* **A result is marked as noisy** if its spread is above {MAX_SPREAD:.0%}, or if other processes used more
  than {MAX_OTHERS} CPUs during the measurement.
* **Uncontended sections** run on warm connections through the Unix socket, with the client and the server pinned to one
  CPU. Each round measures the rows in a random order. The quorum and the contended cases are not pinned.
* **Rows marked as bare** send only `GET_LOCK` and `RELEASE_LOCK`, as prepared statements. This crate also checks
  whether the session already holds the lock, and whether the release runs in the same session as the acquire.
* **The other libraries** run without TLS. They reuse their lock object and their connection, except for PyMySQLLock,
  which opens a new connection for every acquire.
* **Network latency** is simulated by a proxy that delays each message.
* **CPU time per call** is that of the client and the server together, unless the row says otherwise. In the rows with
  locks held, other sessions hold those locks, 50 per session.
* **Migrations** each update one row, through the Unix socket and on a new connection. The server flushes each commit to
  the disk. The first table includes the work that a call does only once, such as restoring the session's settings.
* **Monitoring and listing** call `SingletonJob::alarms` and `read_ledger_page`, as `named-lock jobs NAME` does.
  The job has one key that was given up. The index is the ledger's `unsuccessful_runs`.
* **Instructions** are counted by callgrind, and round trips are counted by the server.
* **`Permits`** is compared with two semaphores that are built on a table. One reads a counter with `FOR UPDATE`, and
  the other locks one row per permit with `SKIP LOCKED`. Both poll every 2 ms."""


def main():
    tables = defaultdict(list)
    for line in sys.stdin:
        case = json.loads(line)
        for figure in case["figures"]:
            tables[figure["table"]].append(figure | {"others": case["others"]})
    sections = [f"## {title}\n\n{table(figures)}" for title, figures in tables.items()]
    if sys.argv[1:] == ["--page"]:
        sections.insert(list(tables).index(CHARTED) + 1, CHART)
        write_page(sections, charted=tables[CHARTED])
    else:
        print(*sections, sep="\n\n", end="\n\n")
        for figures in tables.values():
            print_parts(figures)


def write_page(sections, charted):
    # Import the chart module only here, so that printing a case doesn't need matplotlib.
    from chart import draw

    machine = "\n".join(f"* {name}: {fact}" for name, fact in facts().items())
    Path("docs/benchmarks.md").write_text("\n\n".join([HEAD, machine, REQUEST, *sections, METHOD]) + "\n")
    draw(charted, "docs/benchmark.svg")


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
