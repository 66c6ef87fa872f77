"""Faults of disks and agents. After each, the copy is right or the error is clear, and the service runs on."""

import json
import os
import re
import shutil
import signal
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.lab import LabHost, eventually, expect, run
from tests.volumes.hosts import (
    copies_in_memory,
    data_sets,
    database,
    deploy,
    pid,
    shell,
    standby,
    store,
    volume,
    wait_for_problem,
    wait_until_well,
    write_stack,
)

IDLE = ["/usr/bin/sleep", "infinity"]
SLOW_TO_STOP = [
    "/usr/bin/sh",
    "-c",
    "trap 'touch /data/stopping; until rm /data/stop; do sleep 0.1; done; exit 0' INT; while :; do sleep 0.1; done",
]
ODD_FILES = r"""
mkdir -p a/b 'with space' && echo one >a/b/one && ln a/b/one same && ln -s /etc/passwd outside && ln -s ../../.. up
touch -- -dash "$(printf 'new\nline')" "$(printf '\377')" && mkfifo pipe && mknod null c 1 3
chown 12:34 a && chmod 2775 a
truncate -s 200M sparse && echo end >>sparse && head -c 30000000 /dev/urandom >random && setcap cap_net_raw=ep random
"""
DESCRIBE = r"""
find . -printf '%p %M %U:%G %T@ %l %n\n' | LC_ALL=C sort | cat -v; getcap -r .; md5sum random; tail -c 4 sparse
"""


def describe(directory: Path, holes: bool = True) -> str:
    expect(not holes or (directory / "sparse").stat().st_blocks < 2000, "the holes are filled")
    return run(["sh", "-ec", DESCRIBE], cwd=directory)


def start(host: LabHost, name: str) -> tuple[str, int]:
    """A stack with odd files. Returns their description, and its process."""
    deploy(host, name, IDLE)
    run(["sh", "-ec", ODD_FILES], cwd=volume(host, f"{name}_data"))
    return describe(volume(host, f"{name}_data")), pid(host, name)


def full_primary(hosts: list[LabHost]) -> None:
    """The copies are on another file system than the volume, so a restore cannot rename them."""
    h1 = hosts[0]
    files, process = start(h1, "full")
    with copies_in_memory([h1], "20M") as remount:
        expect("too full" in h1.wharfie("volume", "snapshot", "data", code=1), "the error does not name the disk")
        expect(
            not h1.listing("volume", "snapshots", "data") and pid(h1, "full") == process, "the failure has left traces"
        )
        remount("size=300M")
        h1.wharfie("volume", "snapshot", "data")
        (volume(h1, "full_data") / "random").write_text("overwritten")
        h1.wharfie("volume", "restore", "--yes", "data")
        expect(describe(volume(h1, "full_data")) == files, "the restored files differ")
    h1.wharfie("down", "-v")


def full_standby(hosts: list[LabHost]) -> None:
    h1, *others = hosts
    files, process = start(h1, "tight")
    with copies_in_memory(others, "20M") as remount:
        deploy(h1, "tight", IDLE, standby=1, every="1s")
        wait_for_problem(h1, "tight_data", "can spare")
        remount("size=300M")
        target = standby(h1)
        expect(pid(h1, "tight") == process, "the service was restarted")
        h1.wharfie("volume", "move", "tight_data", target.name)
        expect(describe(volume(target, "tight_data")) == files, "the moved files differ")
        h1.wharfie("down", "-v")


def default_copy_gives_way(hosts: list[LabHost]) -> None:
    """A default copy stays below 80 % of a disk, and leaves one that fills, unless its primary is down."""
    h1, *others = hosts
    _, process = start(h1, "modest")
    with copies_in_memory(others, "34M") as remount:
        deploy(h1, "modest", IDLE, every="1s")
        wait_for_problem(h1, "modest_data", "fill no disk beyond 80 %")
        remount("size=300M")
        target = standby(h1)
        with h1.frozen_agent():
            wait_for_problem(target, "modest_data is on a node that is down")
            remount("size=32M")
            time.sleep(3)
            expect(list(store(target).glob("mirrors/*/data/modest_data/random")), "the last copy was removed")
        eventually(lambda: expect(not data_sets(h1)[0]["copies"], "the copy stays on a full disk"))
        wait_for_problem(h1, "modest_data", "fill no disk beyond 80 %")
        deploy(h1, "modest", IDLE, standby=0)
        wait_until_well(h1)
        expect(pid(h1, "modest") == process, "the service was restarted")


def damaged_standby(hosts: list[LabHost]) -> None:
    h1 = hosts[0]
    files, _ = start(h1, "rot")
    deploy(h1, "rot", IDLE, standby=1, every="1s")
    target = standby(h1)
    with h1.frozen_agent():
        wait_for_problem(target, "rot_data is on a node that is down")
        (copy,) = store(target).glob("mirrors/*/data/rot_data/random")
        with copy.open("r+b") as file:
            file.seek(20_000_000)
            file.write(b"rot")
        error = target.wharfie("volume", "promote", "--yes", "data", code=1)
        expect("damaged" in error and "random" in error, f"the error does not name the file: {error}")
    target = standby(h1)
    h1.wharfie("volume", "move", "rot_data", target.name)
    expect(describe(volume(target, "rot_data")) == files, "the copy was not repaired")
    h1.wharfie("down", "-v")


def backup_of_odd_files(hosts: list[LabHost]) -> None:
    h1 = hosts[0]
    files, _ = start(h1, "odd")
    h1.wharfie("secret", "create", "odd/backup-password", "--random", "32")
    h1.wharfie("secret", "recovery-key", "--replace")
    deploy(h1, "odd", IDLE, backup={"to": str(h1.lab.directory / "repository"), "same-host": True})
    h1.wharfie("volume", "backup", "data")
    (volume(h1, "odd_data") / "random").unlink()
    h1.wharfie("volume", "restore", "--backup", "--yes", "data")
    # Before version 0.15, restic fills holes.
    holes = "--sparse" in run(["restic", "restore", "--help"])
    expect(describe(volume(h1, "odd_data"), holes) == files, "the restored files differ")
    h1.wharfie("down", "-v")


def backup_with_a_link(hosts: list[LabHost]) -> None:
    """A link in the place of a volume would give its containers another directory of the host."""
    h1 = hosts[0]
    files, process = start(h1, "link")
    repository, content = h1.lab.directory / "repository-of-link", h1.lab.directory / "content"
    (h1.lab.project / "password").write_text("secret")
    h1.wharfie("secret", "create", "link/backup-password", "password")
    h1.wharfie("secret", "recovery-key", "--replace")
    deploy(h1, "link", IDLE, backup={"to": str(repository), "same-host": True})
    h1.wharfie("volume", "backup", "data")
    restic = ["env", "RESTIC_PASSWORD=secret", "restic", "--no-cache", "--repo", str(repository)]
    made = json.loads(run([*restic, "snapshots", "--json"]))[0]
    run([*restic, "restore", "latest", "--target", str(content)])
    shutil.rmtree(content / "data/link_data")
    (content / "data/link_data").symlink_to(h1.lab.project)
    run(
        [*restic, "backup", "--host", made["hostname"], "--tag", ",".join(made["tags"]), *os.listdir(content)],
        cwd=content,
    )
    error = h1.wharfie("volume", "restore", "--backup", "--yes", "data", code=1)
    expect("lacks link_data" in error, f"the error is {error}")
    expect((describe(volume(h1, "link_data")), pid(h1, "link")) == (files, process), "the failure has left traces")
    h1.wharfie("down", "-v")


def move_from_full_disk(hosts: list[LabHost]) -> None:
    """A move is the way out of a full disk, so it needs no space there."""
    h1, h2, _ = hosts
    files, _ = start(h1, "stuffed")
    with copies_in_memory([h1], "20M") as remount:
        remount("nr_inodes=1")
        h1.wharfie("volume", "move", "stuffed_data", "stuffed_log", h2.name)
    expect(describe(volume(h2, "stuffed_data"), holes=False) == files, "the moved files differ")
    h1.wharfie("down", "-v")


def target_lost_in_last_pass(hosts: list[LabHost]) -> None:
    """The target's agent is killed while a move stops the service, with and without standby copies."""
    h1, h2, _ = hosts
    for settings in ({}, {"standby": 2}):
        deploy(h1, "late", SLOW_TO_STOP, **settings)
        eventually(lambda: expect(not any(found["problems"] for found in data_sets(h1)), "the copies are not well"))
        data, process = volume(h1, "late_data"), pid(h1, "late")
        with ThreadPoolExecutor() as pool:
            move = pool.submit(h1.wharfie, "volume", "move", "late_data", "late_log", h2.name, code=None)
            eventually(lambda data=data: expect((data / "stopping").exists(), "the service is not being stopped"))
            h2.kill_agent()
            (data / "stop").touch()
            expect(f"node {h2.name}" in move.result(), f"the error is {move.result()}")
        expect(pid(h1, "late") not in (0, process) and (data / "stopping").exists(), "the service does not run again")
        h2.start_agent()
        eventually(lambda: h1.wharfie("status", "--quiet"))
        (data / "stop").touch()
        h1.wharfie("volume", "move", "late_data", "late_log", h2.name)
        expect((volume(h2, "late_data") / "stopping").exists(), "the last write was not moved")
        h1.wharfie("down", "-v", "-t", "0")


def killed_agent(hosts: list[LabHost]) -> None:
    """The agent is killed while the container is frozen, and then together with the process that would thaw it."""
    h1 = hosts[0]
    deploy(
        h1,
        "cold",
        ["/usr/bin/sh", "-c", "head -c 500M /dev/urandom >/data/big; while :; do touch /data/big /tmp/alive; done"],
        freeze="10m",
    )
    alive = Path(f"/proc/{pid(h1, 'cold')}/root/tmp/alive")

    def wait_until_running() -> None:
        alive.unlink(missing_ok=True)
        eventually(lambda: expect(alive.exists(), "the container is frozen"))

    def helpers() -> set[int]:
        assert h1.agent
        children = (
            int(child) for file in Path(f"/proc/{h1.agent.pid}/task").glob("*/children") for child in read(file).split()
        )
        return {child for child in children if "\0freeze\0" in read(Path(f"/proc/{child}/cmdline"))}

    for with_helper in (False, True):
        wait_until_running()
        assert h1.agent
        with subprocess.Popen(
            h1.wharfie_command("volume", "snapshot", "cold_data"), stderr=subprocess.DEVNULL
        ) as command:
            while not (found := helpers()):
                expect(command.poll() is None, "the snapshot has ended before the agent was killed")
            h1.agent.send_signal(signal.SIGSTOP)
            while alive.exists():
                alive.unlink()
                time.sleep(0.3)
            for helper in found if with_helper else ():
                os.kill(helper, signal.SIGKILL)
            h1.kill_agent()
        if not with_helper:
            wait_until_running()
        h1.start_agent()
    wait_until_running()
    expect(not h1.listing("volume", "snapshots", "data"), "there is a snapshot")
    h1.wharfie("down", "-v", "-t", "0")


def killed_while_stopping(hosts: list[LabHost]) -> None:
    """The agent dies while it stops a service for a restore, and for a migration. The service has no restart policy."""
    h1 = hosts[0]
    service = database(SLOW_TO_STOP) | {"stop_grace_period": "5m"}
    del service["restart"]

    def configure(**settings: object) -> None:
        write_stack(h1, "halt", {"db": service}, {"data": settings, "log": {}})
        h1.wharfie("up", "-d", "--yes")

    def interrupt() -> None:
        eventually(lambda: expect((data / "stopping").exists(), "the service is not being stopped"))
        h1.kill_agent()
        (data / "stopping").rename(data / "stop")
        eventually(lambda: expect(not h1.containers(), "the service still runs"))
        h1.start_agent()
        eventually(lambda: expect(h1.containers(), "the service stays stopped"))
        expect("exited" not in (status := h1.wharfie("status")), status)

    configure()
    data = volume(h1, "halt_data")
    (data / "order").touch()
    h1.wharfie("volume", "snapshot", "data")
    with ThreadPoolExecutor() as pool:
        pool.submit(h1.wharfie, "volume", "restore", "--yes", "data", code=None)
        interrupt()
    configure(btrfs="1g")
    interrupt()
    expect("order" in shell(h1, "ls /data").split(), "the data is gone")


def refused_clone(hosts: list[LabHost]) -> None:
    """OpenZFS 2.3 answers EAGAIN to a clone of fresh data. strace gives that answer in its place."""
    h1 = hosts[0]
    deploy(h1, "again", IDLE, standby=1, every="1s")
    data, trace = volume(h1, "again_data"), h1.lab.directory / "trace"
    (data / "first").touch()
    target = standby(h1)
    (mirror,) = store(h1).glob("mirrors/*")
    assert h1.agent
    injection = ["-e", "trace=ioctl", "-e", "inject=ioctl:error=EAGAIN", "-P", str(mirror / "clone")]
    trace.touch()

    def is_refused() -> None:
        (data / "first").write_text("fresh")
        expect(re.search("FICLONE.* EAGAIN", trace.read_text()), "no clone was refused")

    def has_arrived() -> None:
        copies = [read(copy) for copy in store(target).glob("mirrors/*/data/again_data/order")]
        expect(copies == ["paid"], f"the standby has {copies}")

    with subprocess.Popen(["strace", "-fqq", "-o", str(trace), *injection, "-p", str(h1.agent.pid)]) as strace:
        try:
            eventually(is_refused)
            (data / "order").write_text("paid")
            eventually(has_arrived)
        finally:
            strace.terminate()


def stall_during_a_freeze(hosts: list[LabHost]) -> None:
    """strace delays the agent until its first freeze has run out of time, which ends the process that thaws."""
    h1 = hosts[0]
    deploy(h1, "stall", IDLE)
    (volume(h1, "stall_data") / "order").write_text("paid")
    assert h1.agent
    agent = str(h1.agent.pid)
    injection = ["-e", "trace=/^rename", "-e", "inject=/^rename:delay_enter=8s", "-o", os.devnull]
    command = ["strace", "-f", *injection, "-p", agent]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as strace, ThreadPoolExecutor() as pool:
        try:
            expect(strace.stderr and "attached" in strace.stderr.readline(), "strace has not attached")
            snapshot = pool.submit(h1.wharfie, "volume", "snapshot", "data")
            eventually(lambda: run(["pgrep", "--parent", agent, "--runstates", "Z"]))
        finally:
            strace.terminate()
    snapshot.result()
    expect(len(h1.listing("volume", "snapshots", "data")) == 1, "there is no snapshot")


def read(file: Path) -> str:
    try:
        return file.read_text()
    except OSError:
        return ""


FAULTS = [
    full_primary,
    full_standby,
    default_copy_gives_way,
    damaged_standby,
    backup_of_odd_files,
    backup_with_a_link,
    move_from_full_disk,
    target_lost_in_last_pass,
    killed_agent,
    killed_while_stopping,
    refused_clone,
    stall_during_a_freeze,
]
