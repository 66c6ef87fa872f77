"""Measures snapshots, standby copies and moves of a PostgreSQL under pgbench, beside rsync. `make bench` runs it."""

import argparse
import contextlib
import functools
import itertools
import json
import os
import re
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.lab import LabHost, eventually, expect, run
from tests.volumes.hosts import (
    cgroups,
    cluster,
    copies_in_memory,
    data_set,
    data_sets,
    deploy,
    pid,
    sleeper,
    standby,
    store,
    volume,
    write_stack,
    writer,
)
from tests.volumes.writers import POSTGRES

PSQL = ["-h", "/tmp", "-U", "test", "postgres"]
LONG_INTERVAL_MINUTES = 5


def seconds(work: Callable[[], object]) -> float:
    began = time.monotonic()
    work()
    return time.monotonic() - began


def show(what: str, ours: float, peer: str, theirs: float, unit: str = "s") -> None:
    print(f"{what:<22} {ours:9.2f} {unit:<4} {peer:<38} {theirs:9.2f} {unit:<4} ratio {ours / theirs:.2f}", flush=True)


def in_database(host: LabHost, program: str, *arguments: str, stack: str = "pg") -> list[str]:
    return host.lab.command(
        "exec", host.name, "--", "docker", "exec", f"{stack}-db-1", f"{POSTGRES}/{program}", *arguments, *PSQL
    )


def pgbench(host: LabHost, duration: int, stack: str = "pg") -> list[str]:
    return in_database(host, "pgbench", "--no-vacuum", "--client", "2", "--time", str(duration), stack=stack)


def transactions(host: LabHost, duration: int, stack: str = "pg") -> float:
    return float(re.findall(r"tps = ([\d.]+)", run(pgbench(host, duration, stack)))[0])


def wait_until_ready(host: LabHost, stack: str = "pg") -> None:
    is_filled = "SELECT 1 / (count(*) > 0)::int FROM pg_extension WHERE extname = 'amcheck'"
    eventually(lambda: run(in_database(host, "psql", "-c", is_filled, stack=stack)))
    time.sleep(2)
    eventually(lambda: run(in_database(host, "psql", "-c", "SELECT 1", stack=stack)))


@contextlib.contextmanager
def under_load(host: LabHost, duration: int) -> Iterator[subprocess.Popen[bytes]]:
    with subprocess.Popen(pgbench(host, duration), stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as load:
        time.sleep(5)
        yield load


def freezes(host: LabHost) -> None:
    """The peer reads the files that have changed within the last seconds, as a snapshot without reflinks has to."""
    frozen, reading = [], []
    directories = [str(volume(host, name)) for name in ("pg_data", "pg_log")]
    with under_load(host, 45):
        for _ in range(3):
            output = host.wharfie("volume", "snapshot", "data", code=None)
            expect("frozen for" in output, output)
            frozen.append(int(re.findall(r"frozen for (\d+) ms", output)[0]))
            changed = run(["find", *directories, "-type", "f", "-newerct", "3 seconds ago"]).split()
            reading.append(
                1000
                * seconds(lambda files=changed: subprocess.run(["cat", *files], stdout=subprocess.DEVNULL, check=False))
            )
    show("freeze", statistics.median(frozen), "reading the changed files", statistics.median(reading), "ms")


@contextlib.contextmanager
def rsync_to(source: LabHost, target: LabHost) -> Iterator[Callable[..., float]]:
    """Yields a function that copies the volumes to an rsync daemon, without encryption, and writes them to its disk."""
    directory = source.lab.directory / "rsync"
    directory.mkdir()
    settings = source.lab.directory / "rsyncd.conf"
    settings.write_text(f"reverse lookup = no\n[copy]\npath = {directory}\nread only = no\nuid = root\ngid = root\n")
    daemon = target.lab.command("exec", target.name, "--", "rsync", "--daemon", "--no-detach", f"--config={settings}")

    def copy(*options: str) -> float:
        def work() -> None:
            for name, path in paths.items():
                source.run("rsync", "-a", *options, f"{path}/", f"rsync://{target.address}/copy/{name}")
            run(["sync", "--file-system", str(directory)])

        settle(source)
        return seconds(work)

    paths = {name: volume(source, name) for name in ("pg_data", "pg_log")}
    with subprocess.Popen(daemon, stdin=subprocess.DEVNULL) as process:
        try:
            eventually(lambda: source.run("rsync", f"rsync://{target.address}/"))
            yield copy
        finally:
            process.terminate()


def settle(host: LabHost, stack: str = "pg") -> None:
    """Each copy begins with the volumes in the page cache, and with nothing left to write."""
    names = host.run("docker", "volume", "ls", "--quiet", "--filter", f"name={stack}_").split()
    paths = [f"{volume(host, name)}/" for name in names]
    # Only the host sees the mounts of its agent.
    host.run(
        "sh", "-c", 'find "$@" -maxdepth 0 && { find "$@" -type f -exec cat {} + >/dev/null; sync; }', "sh", *paths
    )


def next_copy(host: LabHost, deploy_again: Callable[[], None], stack: str = "pg") -> float:
    """Changed settings make a copy due. Returns the time from their deployment until a standby reports it."""
    settle(host, stack)
    # The copy may begin before `up` returns.
    asked = time.monotonic()
    deploy_again()
    began = time.monotonic()
    while not any(copy["age_ms"] < 1000 * (time.monotonic() - asked) for copy in data_set(host)["copies"]):
        time.sleep(0.2)
    return time.monotonic() - began


def gap(stopping: LabHost, starting: LabHost, work: Callable[[], object]) -> float:
    """From the signal that stops the database until its new container runs."""
    since = str(time.time())
    work()
    wait_until_ready(starting)
    times = []
    for host, event in ((stopping, "kill"), (starting, "start")):
        period = ["--since", since, "--until", str(time.time())]
        filters = ["--filter", "container=pg-db-1", "--filter", f"event={event}"]
        times.append(int(host.run("docker", "events", *period, *filters, "--format", "{{.TimeNano}}").split()[0]) / 1e9)
    return times[1] - times[0]


def downtime(source: LabHost, target: LabHost) -> None:
    """The peer is a restart in place."""
    with under_load(source, 60):
        restart = gap(source, source, lambda: source.wharfie("restart"))
    with under_load(source, 120):
        move = gap(source, target, lambda: source.wharfie("volume", "move", "pg_data", target.name))
    show("downtime of a move", move, "a restart", restart)


def cost_of_copies(what: str, primary: LabHost, configure: Callable[..., None], minutes: int) -> None:
    """Each minute in the middle begins with a copy of the minute before."""
    before = transactions(primary, 60)
    configure(standby=1, every="1m")
    with_copies = transactions(primary, 60 * minutes - 1)
    next_copy(primary, lambda: configure(standby=1, every="3h"))
    show(what, with_copies, "without copies, before and after", (before + transactions(primary, 60)) / 2, "tps")


@contextlib.contextmanager
def copies_in_compressed_memory(hosts: list[LabHost]) -> Iterator[None]:
    """tmpfs has no room for the copy of a large database beside its page cache."""
    with contextlib.ExitStack() as undo:
        device = run(["zramctl", "--find", "--size", "40G", "--algorithm", "lz4"]).strip()
        undo.callback(eventually, lambda: run(["zramctl", "--reset", device]))
        run(["mkfs.ext4", "-q", "-E", "lazy_itable_init=0,lazy_journal_init=0", "-T", "largefile", device])
        shared = hosts[0].lab.directory / "compressed"
        shared.mkdir()
        run(["mount", "-o", "discard", device, str(shared)])
        undo.callback(run, ["umount", "--lazy", str(shared)])
        for host in hosts:
            (shared / host.name).mkdir()
            store(host).mkdir(exist_ok=True)
            run(["mount", "--bind", str(shared / host.name), str(store(host))])
            undo.callback(run, ["umount", "--lazy", str(store(host))])
        yield


@contextlib.contextmanager
def apart(hosts: list[LabHost], is_large: bool = False) -> Iterator[None]:
    """Like other machines, these hosts keep their copies off the primary's disk, and get only idle processor time."""
    is_unified = Path("/sys/fs/cgroup/cgroup.procs").exists()
    root = Path("/sys/fs/cgroup" if is_unified else "/sys/fs/cgroup/cpu")
    with contextlib.ExitStack() as undo:
        idle = Path(tempfile.mkdtemp(prefix="wharfie-bench-", dir=root))
        undo.callback(idle.rmdir)
        (idle / "cpu.idle").write_text("1")
        for host in hosts:
            assert host.agent
            own = cgroups(host.agent.pid)["" if is_unified else "cpu"]
            (idle / "cgroup.procs").write_text(str(host.agent.pid))
            undo.callback(Path(f"{root}{own}/cgroup.procs").write_text, str(host.agent.pid))
        undo.enter_context(copies_in_compressed_memory(hosts) if is_large else copies_in_memory(hosts, "8G"))
        yield


def database(hosts: list[LabHost], scale: str, minutes: int) -> None:
    h1 = hosts[0]

    def configure(**settings: object) -> None:
        deploy(h1, "pg", writer("postgres_alone", scale), snapshots={"keep": 1}, **settings)

    configure()
    wait_until_ready(h1)
    print(run(["du", "-shc", *(str(volume(h1, name)) for name in ("pg_data", "pg_log"))]).splitlines()[-1])
    freezes(h1)
    if not minutes:
        h1.wharfie("down", "-v")
        return
    run(in_database(h1, "psql", "-c", "CHECKPOINT"))
    with rsync_to(h1, hosts[1]) as rsync:
        show("first copy", next_copy(h1, lambda: configure(standby=1, every="1h", rate=0)), "rsync -a", rsync())
        transactions(h1, 30)
        run(in_database(h1, "psql", "-c", "CHECKPOINT"))
        later = next_copy(h1, lambda: configure(standby=1, every="2h", rate=0))
        show("after 30 s of pgbench", later, "rsync --inplace", rsync("--inplace", "--delete"))
    cost_of_copies("every: 1m", h1, configure, minutes)
    primary = standby(h1)
    downtime(h1, primary)
    configure()
    eventually(lambda: expect(not any(any(store(host).glob("mirrors/*")) for host in hosts), "a copy is left"))
    with apart([host for host in hosts if host is not primary]):
        next_copy(primary, lambda: configure(standby=1, every="2h"))
        cost_of_copies("with the standby apart", primary, configure, minutes)
    h1.wharfie("down", "-v")


def wait_until_idle(host: LabHost) -> None:
    """A standby reads all of its copy when it is new, and then once a day."""
    assert host.agent
    counters = Path(f"/proc/{host.agent.pid}/io")

    def check() -> None:
        before = int(counters.read_text().split()[1])
        time.sleep(3)
        expect(int(counters.read_text().split()[1]) - before < 50 << 20, "it still reads")

    eventually(check, timeout=600)


def evict(host: LabHost, directory: Path) -> None:
    """Removes the files below a directory from the page cache."""
    drop = ["dd", "if={}", "iflag=nocache", "count=0", "status=none"]
    host.run("find", f"{directory}/", "-ignore_readdir_race", "-type", "f", "-size", "+1M", "-exec", *drop, ";")


def large_database(hosts: list[LabHost], scale: int, rounds: int) -> None:
    """The tables move to btrfs, and the log stays. A twin on ext4 takes turns with it, since speeds drift."""
    h1 = hosts[0]
    command, hours = writer("postgres_alone", str(scale)), itertools.count(1)

    def configure(**settings: object) -> None:
        deploy(h1, "pg", command, **settings)

    def ask_for_copy() -> None:
        configure(btrfs="1g", standby=1, every=f"{next(hours)}h")

    def forget_snapshots() -> None:
        for snapshot in h1.listing("volume", "snapshots"):
            h1.wharfie("volume", "snapshots", "--rm", snapshot["ID"])

    def logged_freezes() -> list[int]:
        return [int(found) for found in re.findall(r"captured .*frozen_ms=(\d+)", h1.log.read_text())]

    def migrate() -> None:
        configure(btrfs="1g")
        eventually(lambda: expect(h1.listing("volume", "snapshots"), "it is not migrated"), timeout=1800)

    def one_turn(stack: str, minutes: int, then: Callable[[], None]) -> list[float]:
        """The rate in each minute of an interval, and in one more minute that begins with `then`."""
        rates = [transactions(h1, 60, stack) for _ in range(minutes)]
        with ThreadPoolExecutor() as pool:
            last = pool.submit(transactions, h1, 60, stack)
            then()
        rates.append(last.result())
        print(f"tps of {stack}:", *(f"{rate:.0f}" for rate in rates), flush=True)
        # A checkpoint that has begun would go on during the other database's turn.
        run(in_database(h1, "psql", "-c", "CHECKPOINT", stack=stack))
        evict(h1, volume(h1, f"{stack}_data"))
        return rates

    def one_round(minutes: int) -> tuple[list[float], list[float]]:
        next_copy(h1, ask_for_copy)
        evict(target, copies)
        settle(h1)
        on_btrfs = one_turn("pg", minutes, ask_for_copy)
        # The copy of a long interval may outlast its minute.
        print(f"the copy was done {seconds(wait_for_copy):.0f} s after that minute", flush=True)
        settle(h1, "twin")
        return on_btrfs, one_turn("twin", minutes, lambda: None)

    def wait_for_copy() -> None:
        wait_until_idle(h1)
        wait_until_idle(target)

    def compare(what: str, rounds: list[tuple[list[float], list[float]]], counted: slice) -> None:
        on_btrfs, on_ext4 = (statistics.mean(rate for one in rounds for rate in one[side][counted]) for side in (0, 1))
        show(what, on_btrfs, "no copies, on ext4", on_ext4, "tps")

    deploy(h1, "twin", command)
    configure(freeze="10m")
    for stack in ("twin", "pg"):
        eventually(functools.partial(wait_until_ready, h1, stack), timeout=1800)
    print(run(["du", "-shc", *(str(volume(h1, name)) for name in ("pg_data", "pg_log"))]).splitlines()[-1])
    evict(h1, volume(h1, "twin_data"))
    settle(h1)
    with under_load(h1, 3600) as load:
        h1.wharfie("volume", "snapshot", "data")
        (frozen_on_ext4,) = logged_freezes()
        forget_snapshots()
        print(f"the migration under load stopped the database for {gap(h1, h1, migrate):.1f} s", flush=True)
        load.terminate()
    forget_snapshots()
    with apart(hosts[1:], is_large=True):
        next_copy(h1, ask_for_copy)
        target = standby(h1)
        copies = store(target) / "mirrors"
        wait_until_idle(target)
        short = [one_round(1) for _ in range(rounds)]
        long = [one_round(LONG_INTERVAL_MINUTES)]
    frozen = logged_freezes()[1:]
    show(f"longest of {len(frozen)} freezes", max(frozen), "on ext4", frozen_on_ext4, "ms")
    compare("between copies", short + long, slice(-1))
    # The first minute lacks the copy of the interval before it. The last one has that.
    compare("every: 1m", short, slice(1, None))
    compare(f"every: {LONG_INTERVAL_MINUTES}m", long, slice(1, None))


def many_files(hosts: list[LabHost], count: int) -> None:
    h1 = hosts[0]
    deploy(h1, "many", ["/usr/bin/sleep", "infinity"])
    root = volume(h1, "many_data")
    for number in range(count):
        if number % 1000 == 0:
            directory = root / str(number)
            directory.mkdir()
        (directory / str(number)).touch()
    time.sleep(3)

    def configure(every: str) -> None:
        deploy(h1, "many", ["/usr/bin/sleep", "infinity"], standby=1, every=every, freeze="1m")

    first = next_copy(h1, lambda: configure("1h"), "many")
    assert h1.agent
    status = Path(f"/proc/{h1.agent.pid}/status")
    # A freeze wakes the sleeping process. Its parent, the init, wakes by itself.
    init = pid(h1, "many")
    process = Path("/proc", Path(f"/proc/{init}/task/{init}/children").read_text().strip(), "status")
    switches = re.findall(r"ctxt_switches:\s+(\d+)", process.read_text())
    unchanged = next_copy(h1, lambda: configure("2h"), "many")
    woken = "frozen" if switches != re.findall(r"ctxt_switches:\s+(\d+)", process.read_text()) else "not frozen"
    peak = int(re.findall(r"VmHWM:\s+(\d+)", status.read_text())[0]) >> 10
    print(
        f"{count} files: first copy {first:.0f} s; unchanged {unchanged:.1f} s, {woken}; the agent's peak is {peak} MiB"
    )


def agent_seconds(hosts: list[LabHost]) -> float:
    """The CPU time of their agents so far."""
    pids = (json.loads(host.ask_agent("/v1/info"))["pid"] for host in hosts)
    stats = (Path(f"/proc/{process}/stat").read_text().rpartition(")")[2].split() for process in pids)
    return sum(int(fields[11]) + int(fields[12]) for fields in stats) / os.sysconf("SC_CLK_TCK")


def default_copies(hosts: list[LabHost], scale: str) -> None:
    """Copies come ten times as often as by default, so that each phase has some."""
    h1, every, duration = hosts[0], "30s", 60

    def wait_for_copies(count: int) -> None:
        def check() -> None:
            copied = sum(bool(found["copies"]) for found in data_sets(h1))
            expect(copied == count, f"{copied} sets have a copy")

        eventually(check, pause=2)

    def cpu_percent(count: int, **settings: object) -> float:
        services = {f"s{n}": sleeper(f"v{n}:/data", network_mode="none", stop_grace_period="0s") for n in range(100)}
        write_stack(h1, "quiet", services, {f"v{n}": settings for n in range(100)})
        h1.wharfie("up", "-d")
        wait_for_copies(count)
        before = agent_seconds(hosts)
        time.sleep(duration)
        return 100 * (agent_seconds(hosts) - before) / duration

    without = cpu_percent(0, standby=0)
    show("100 quiet volumes", cpu_percent(100, every=every), "three agents, without copies", without, "%")
    h1.wharfie("down", "-v")
    command = writer("postgres_alone", scale)
    deploy(h1, "pg", command, standby=0)
    wait_until_ready(h1)
    without = transactions(h1, duration)
    deploy(h1, "pg", command, every=every)
    wait_for_copies(1)
    show("a busy database", transactions(h1, duration), "without copies", without, "tps")
    print("its problems:", [problem["text"] for problem in data_set(h1)["problems"]])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--file-system", choices=["ext4", "xfs", "btrfs"], default="", help="use one on a loop device")
    parser.add_argument("--scale", default="68", help="of pgbench; 68 is 1 GB, and 0 skips the database")
    parser.add_argument("--minutes", type=int, default=2, help="of pgbench with copies; 0 measures only freezes")
    parser.add_argument("--files", type=int, default=1_000_000, help="in the volume of many files; 0 skips it")
    parser.add_argument("--large", action="store_true", help="measure only `x-wharfie.btrfs`; 680 is a scale for it")
    parser.add_argument("--defaults", action="store_true", help="measure only the cost of default copies")
    options = parser.parse_args()
    if options.defaults:
        with cluster(options.file_system) as hosts:
            default_copies(hosts, options.scale)
        return
    if options.large:
        with cluster("", lambda host: setattr(host, "agent_options", ("--log-level", "debug"))) as hosts:
            large_database(hosts, int(options.scale), options.minutes)
        return
    with cluster(options.file_system) as hosts:
        if options.scale != "0":
            database(hosts, options.scale, options.minutes)
        if options.files:
            many_files(hosts, options.files)


if __name__ == "__main__":
    main()
