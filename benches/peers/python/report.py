"""Formats figures, a line of JSON each on standard input. Prints them, or with `--page` writes docs/benchmarks.md."""

import json
import sys
from collections import defaultdict
from pathlib import Path

from machine import facts

# A row is noisy above this spread, or if other processes used more CPUs than this while it was timed.
MAX_SPREAD = 0.25
MAX_OTHERS = 0.1

HEAD = f"""# Benchmarks

`benches/run` writes this page; `benches/run CASE` prints one case. Values are medians of rounds. *Ratio* compares with
the table's first row, round by round. The percentage is the spread: the interquartile range of the ratio, or else of
the value, over its median. *Noisy* marks a spread above {MAX_SPREAD:.0%}, or other processes using over {MAX_OTHERS}
CPUs. Counts have no spread."""

REQUEST = """A *request* is what an async service pays: a checkout from bb8, the lock, one query and the release, at
1 ms a round trip. With 8 tasks, the value is the elapsed time divided by the number of requests. distributed-lock-mysql
keeps its lock on a connection of its own pool, so its query needs a second checkout. The tables of *uncontended*
sections show the cost without a network."""

CHARTED = "Uncontended section, blocking"
CHART = "![Time of an uncontended blocking section](benchmark.svg)"

METHOD = """## Method

* **Uncontended**: warm connections through the Unix socket, client and server pinned to one CPU, rounds in random
  order. The quorum and the contended cases are not pinned.
* **Bare** rows send only prepared `GET_LOCK` and `RELEASE_LOCK`. This crate also checks re-entry and the
  session's identity.
* **Peers** reuse their lock and connection, without TLS. PyMySQLLock always reconnects.
* **Latency** comes from a proxy that delays each message.
* **Instructions** are counted by callgrind, round trips by the server.
* **Permits**: the table-based alternatives poll every 2 ms."""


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
    # Imported here, so that printing a case needs no matplotlib.
    from chart import draw

    machine = "\n".join(f"* {name}: {fact}" for name, fact in facts().items())
    Path("docs/benchmarks.md").write_text("\n\n".join([HEAD, machine, REQUEST, *sections, METHOD]) + "\n")
    draw(charted, "docs/benchmark.svg")


def print_parts(figures):
    for figure in figures:
        if parts := [f"{name} {value:,.0f}" for name, value in figure["parts"]]:
            print(f"{figure['server']}, {figure['row']}: {'; '.join(parts)}")


def table(figures):
    head, rows = [""], defaultdict(list)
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
