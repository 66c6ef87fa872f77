"""Times every command, every route of the REST API and every page of the dashboard, and prints the slowest first.

It does so on a small cluster, and on one with ten times as many objects. What only reads is also timed just
after the death of a node.
It fails if a row fails, or if a command, a route or a page has none in `rows.txt`.
"""

import argparse
import collections
import contextlib
import itertools
import os
import signal
import statistics
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.bench import rows as table
from tests.bench.population import populate
from tests.bench.relay import Relay
from tests.bench.rows import Row
from tests.lab import Failure, Lab, eventually, expect, run
from tests.lab.checks import complete
from tests.scale.cluster import SETTLE_TIMEOUT_SECONDS, Cluster
from tests.scale.figures import log_in

# Nodes, and objects of each kind.
SIZES = {"small": (5, 10), "large": (30, 100)}
ROUNDS = 3
ROW_TIMEOUT_SECONDS = 120
# Rows that begin together after one death. They mostly wait.
ROWS_PER_DEATH = 3
FUNCTIONS = """
api() { curl -sSN --fail-with-body --unix-socket "$WHARFIE_SOCKET" -X "$1" "http://agent$2" ${3:+--json "$3"}; }
page() { curl -sS --fail-with-body --noproxy '*' -H "X-Wharfie-Key: $KEY" "http://127.0.0.1:7701/ui$1"; }
"""

Times = dict[str, dict[str, float]]


class Bench:
    def __init__(self, cluster: Cluster, variables: dict[str, str], times: Times) -> None:
        self.cluster, self.times = cluster, times
        self.relay = Relay(cluster.first.memory / "wharfie.sock")
        home = str(cluster.lab.directory / "home")
        self.variables = variables | {
            "KEY": log_in(cluster.first),
            "WHARFIE_SOCKET": str(self.relay.path),
            "PATH": f"{cluster.lab.programs}:{os.environ['PATH']}",
            "HOME": home,
            "XDG_CONFIG_HOME": home,
        }
        self.failures: list[str] = []

    def command(self, row: Row) -> list[str]:
        variables = (f"{name}={value}" for name, value in self.variables.items())
        return [*self.cluster.first.wharfie_command()[:-1], *variables, "sh", "-ec", FUNCTIONS + row.line]

    def time_row(self, row: Row, code: int | None = 0) -> float:
        began = time.monotonic()
        if row.kind != "follows":
            complete(
                self.command(row),
                code=code,
                cwd=self.cluster.lab.project,
                name=f"`{row.line}`",
                timeout=ROW_TIMEOUT_SECONDS,
            )
            return time.monotonic() - began
        output = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        with subprocess.Popen(self.command(row), cwd=self.cluster.lab.project, process_group=0, **output) as process:
            line = process.stdout.readline()
            seconds = time.monotonic() - began
            with contextlib.suppress(subprocess.TimeoutExpired):
                expect(process.wait(1) == 0, f"`{row.line}` has ended: {line + process.stdout.read()!r}")
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
        return seconds

    def record(self, column: str, rows: list[Row], seconds: list[float]) -> None:
        """A route gets the median of its calls by these rows, or that of earlier rows if it is higher."""
        calls = collections.defaultdict(list)
        for call in self.relay.take_calls():
            if call.seconds is not None and (route := table.route_of(f"{call.method} {call.path}")):
                calls[route].append(call.seconds)
        for route, all_seconds in calls.items():
            self.times[route][column] = max(self.times[route].get(column, 0), statistics.median(all_seconds))
        for row, one in zip(rows, seconds, strict=True):
            if row.subject not in table.routes():
                self.times[row.line][column] = one

    def run_rows(self, rows: list[Row], column: str) -> None:
        for row in rows:
            try:
                seconds = [self.time_row(row) for _ in range(ROUNDS if row.kind == "reads" else 1)]
            except Failure as failure:
                self.failures.append(f"{column}: {failure}")
                print(self.failures[-1], file=sys.stderr, flush=True)
                self.relay.take_calls()
            else:
                timed = [] if row.kind == "prepares" else [row]
                self.record(column, timed, [statistics.median(seconds)] * len(timed))

    def run_after_deaths(self, rows: list[Row], column: str) -> None:
        """The exit codes do not count: a command that had to leave a node out fails."""
        lab, remaining = self.cluster.lab, iter(rows)
        while batch := list(itertools.islice(remaining, ROWS_PER_DEATH)):
            run(lab.command("cut", "h3"))
            with ThreadPoolExecutor() as pool:
                seconds = list(pool.map(lambda row: self.time_row(row, code=None), batch))
            run(lab.command("heal", "h3"))
            self.record(column, batch, seconds)
            eventually(lambda: self.cluster.first.wharfie("node", "ping", "h3"))
            self.cluster.wait_until_up(list(lab.hosts.values()))


def expect_idle_processors() -> None:
    """All agents share them, and go on working for a while after the last change."""

    def idle_seconds() -> float:
        return float(Path("/proc/uptime").read_text().split()[1])

    before = idle_seconds()
    time.sleep(10)
    expect(idle_seconds() - before > 5, "less than half a processor is idle")


def measure(size: str, rows: list[Row], times: Times, options: argparse.Namespace) -> list[str]:
    """Returns the failures."""
    nodes, count = SIZES[size]
    lab = Lab()
    try:
        cluster = Cluster(lab, nodes, "3s")
        bench = Bench(cluster, populate(cluster, count), times)
        first_change = next((at for at, row in enumerate(rows) if row.kind == "changes"), len(rows))
        first_read = next(at for at, row in enumerate(rows) if row.kind == "reads")
        bench.run_rows(rows[:first_read], size)
        eventually(expect_idle_processors, SETTLE_TIMEOUT_SECONDS)
        bench.run_rows(rows[first_read:first_change], size)
        if not options.no_deaths:
            bench.run_after_deaths([row for row in rows[:first_change] if row.kind == "reads"], f"{size}, death")
        bench.run_rows(rows[first_change:], size)
        if options.hold:
            print_table(times, rows)
            print(f"the logs are in {lab.directory}, and the sockets in {lab.memory}", flush=True)
            with contextlib.suppress(KeyboardInterrupt):
                signal.pause()
        return bench.failures
    finally:
        lab.remove()


def print_table(times: Times, rows: list[Row]) -> None:
    only_reads = {row.line for row in rows if row.kind == "reads"}
    columns = list(dict.fromkeys(column for row in times.values() for column in row))
    print(f"| seconds | only reads | {' | '.join(columns)} |\n|{' --- |' * (len(columns) + 2)}")
    for name, row in sorted(times.items(), key=lambda item: -max(item[1].values())):
        cells = (f"{row[column]:.2f}" if column in row else "" for column in columns)
        reads = "yes" if name in only_reads or name.startswith("GET ") else ""
        escaped = name.replace("|", r"\|")
        print(f"| `{escaped}` | {reads} | {' | '.join(cells)} |")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--size", choices=SIZES, action="append", help="by default both")
    parser.add_argument("--only-reads", action="store_true", help="leave out the rows that change something")
    parser.add_argument("--no-deaths", action="store_true")
    parser.add_argument("--hold", action="store_true", help="keep each cluster until Ctrl-C, as for a profiler")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    rows = table.read_rows()
    missing = (table.commands() | table.pages()) - table.subjects(rows)
    untimed = table.subjects([row for row in rows if row.kind == "untimed"])
    rows = [row for row in rows if row.kind != "untimed"]
    if options.only_reads:
        rows = list(itertools.takewhile(lambda row: row.kind != "changes", rows))
    times: Times = collections.defaultdict(dict)
    failures = [failure for size in options.size or SIZES for failure in measure(size, rows, times, options)]
    print_table(times, rows)
    if not options.only_reads:
        missing |= table.routes().keys() - times.keys() - untimed
    for name in sorted(missing):
        print(f"{name} has no row in tests/bench/rows.txt", file=sys.stderr)
    return 1 if failures or missing else 0


if __name__ == "__main__":
    sys.exit(main())
