"""Takes snapshots of databases under load, and recovers each with the database's own program."""

import contextlib
import shutil
import struct
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from tests.lab import Failure, LabHost, eventually, expect, run
from tests.volumes.hosts import cgroups, deploy, pid, store, writer
from tests.volumes.writers import POSTGRES, SLOT_BYTES, SLOTS

AS_NOBODY = ["setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"]
# The last write, if none before it is missing and all transfers are whole.
LAST_WRITE = "SELECT max(n) FROM writes HAVING max(n) = count(*) AND (SELECT sum(balance) FROM accounts) = 0"
PGBENCH_TOTALS = (("abalance", "accounts"), ("tbalance", "tellers"), ("bbalance", "branches"), ("delta", "history"))
# Most snapshots with the freeze switched off.
CONTROLS = 30


def last_number(output: str) -> int:
    words = output.split()
    expect(words and words[-1].isdigit(), f"writes are missing or torn: {output}")
    return int(words[-1])


def recover_postgres(data: Path, log: Path) -> int:
    (data / "pg/pg_wal").unlink()
    (data / "pg/pg_wal").symlink_to(log / "wal")
    (data / "pg/postmaster.pid").unlink()
    totals = " UNION ".join(
        f"SELECT coalesce(sum({column}), 0) FROM pgbench_{table}" for column, table in PGBENCH_TOTALS
    )
    indexes = "pg_index WHERE indrelid::regclass::text ~ '^(pgbench|accounts|writes)'"
    tables = "pg_class WHERE relkind = 'r' AND relnamespace = 'public'::regnamespace"
    checks = [
        f"SELECT count(bt_index_check(indexrelid, true)) FROM {indexes}",
        f"SELECT 1 / (count(*) = 0)::int FROM (SELECT verify_heapam(oid) FROM {tables}) AS damage",
        f"SELECT 1 / (count(*) = 1)::int FROM ({totals}) AS totals",
        LAST_WRITE,
    ]
    server = [f"{POSTGRES}/postgres", "--single", "-F", "-c", "exit_on_error=on", "-D", str(data / "pg"), "postgres"]
    output = run([*AS_NOBODY, *server], stdin="\n".join(checks) + "\n", cwd=data)
    return last_number(output.partition('max = "')[2].partition('"')[0])


def recover_mariadb(data: Path, log: Path) -> int:
    socket = f"--socket={data}/socket"
    options = ["--no-defaults", f"--datadir={data}", f"--innodb-log-group-home-dir={log}", "--innodb-log-file-size=8M"]
    command = [*AS_NOBODY, "/usr/sbin/mariadbd", *options, socket, "--skip-networking", "--innodb-buffer-pool-size=16M"]
    with subprocess.Popen(command, stderr=subprocess.DEVNULL) as server:
        try:
            while not (data / "socket").exists():
                expect(server.poll() is None, "MariaDB does not start")
                time.sleep(0.02)
            statements = f"CHECK TABLE accounts, writes EXTENDED; {LAST_WRITE}"
            output = run(["mariadb", "--no-defaults", socket, "--user=root", "-N", "test", "-e", statements])
        finally:
            server.kill()
    expect(output.count("status\tOK") == 2, f"a table is damaged: {output}")
    return last_number(output)


def recover_sqlite(data: Path, _: Path) -> int:
    output = run(
        ["sqlite3", str(data / "db"), "PRAGMA integrity_check", LAST_WRITE.replace(" HAVING", " GROUP BY NULL HAVING")]
    )
    expect(output.startswith("ok\n"), f"the database is damaged: {output}")
    return last_number(output)


def recover_mapped(data: Path, _: Path) -> int:
    content = (data / "slots").read_bytes()
    slots: list[int] = [struct.unpack_from("q", content, slot * SLOT_BYTES)[0] for slot in range(SLOTS)]
    expect(slots == sorted(slots, reverse=True) and slots[0] - slots[-1] <= 1, f"the slots have {sorted(set(slots))}")
    return slots[-1]


WORKLOADS: dict[str, Callable[[Path, Path], int]] = {
    "postgres": recover_postgres,
    "mariadb": recover_mariadb,
    "sqlite": recover_sqlite,
    "mapped": recover_mapped,
}


@contextlib.contextmanager
def freeze_switched_off(host: LabHost, process: int) -> Iterator[None]:
    """Covers the freezer of a container with plain files, for the agent alone. They say that it is frozen."""
    assert host.agent
    own = cgroups(process)
    if "freezer" in own:
        directory, names = f"/sys/fs/cgroup/freezer{own['freezer']}", ["freezer.state"]
    else:
        directory, names = f"/sys/fs/cgroup{own['']}", ["cgroup.freeze", "cgroup.events"]
    for_agent = ["nsenter", "--target", str(host.agent.pid), "--mount"]
    with contextlib.ExitStack() as mounts:
        for name in names:
            cover = host.disk / name
            cover.write_text("frozen 1\n" if name == "cgroup.events" else "")
            run([*for_agent, "mount", "--bind", str(cover), f"{directory}/{name}"])
            mounts.callback(run, [*for_agent, "umount", f"{directory}/{name}"])
        yield


def check_workload(host: LabHost, name: str, count: int, **settings: object) -> None:
    deploy(host, name, writer(name), snapshots={"keep": 1}, **settings)
    process, snapshots = pid(host, name), store(host) / "snapshots"
    file, scratch = Path(f"/proc/{process}/root/tmp/acknowledged"), host.lab.memory / "recovered"

    def acknowledged() -> int:
        content = file.read_bytes() if file.exists() else b""
        expect(content, f"{name} does not write:\n{host.run('docker', 'logs', f'{name}-db-1') if not content else ''}")
        return int(struct.unpack("q", content)[0])

    def damage_of_snapshot() -> Failure | None:
        shutil.rmtree(scratch, ignore_errors=True)
        before = acknowledged()
        taken = host.wharfie("volume", "snapshot", f"{name}_data").strip()
        run(["cp", "-a", str(snapshots / taken / "data"), str(scratch)])
        scratch.chmod(0o755)
        try:
            recovered = WORKLOADS[name](scratch / f"{name}_data", scratch / f"{name}_log")
            expect(recovered >= before, f"write {before} was acknowledged, and the copy ends with {recovered}")
        except Failure as damage:
            return damage
        return None

    host.lab.memory.chmod(0o755)
    first = eventually(acknowledged)
    for _ in range(count):
        if damage := damage_of_snapshot():
            raise damage
    writes, controls = acknowledged() - first, CONTROLS if name == "mapped" else min(CONTROLS, count // 5)
    expect(writes > count, f"{name} has stopped writing")
    with freeze_switched_off(host, process):
        failed = sum(damage_of_snapshot() is not None for _ in range(controls))
    # A snapshot of btrfs is quick enough to pass by luck.
    expect(failed or name != "mapped" or settings, "the check also passes without a freeze")
    print(
        f"{name:<10} {count} snapshots during {writes} writes recovered; without the freeze "
        f"{failed} of {controls} did not",
        flush=True,
    )
    host.wharfie("down", "-v", "-t", "0")
