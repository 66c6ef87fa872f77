"""Runs in containers: starts a database, and writes to it until it is killed.

Each write moves an amount between two accounts and has a number. /tmp/acknowledged has the last number whose commit has
returned.
"""

import itertools
import mmap
import os
import sqlite3
import struct
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

POSTGRES = str(max(Path("/usr/lib/postgresql").glob("*/bin")))
# A database that exists is only served.
IS_NEW = not any(Path("/data").glob("*"))
ACCOUNTS = 2000
SLOTS, SLOT_BYTES = 256, 64 << 10
TABLES = [
    "CREATE TABLE accounts (id int PRIMARY KEY, balance int, padding text)",
    "CREATE TABLE writes (n int PRIMARY KEY)",
    *(f"INSERT INTO accounts VALUES ({n}, 0, '{'x' * 500}')" for n in range(ACCOUNTS)),
]


def transfer(n: int) -> list[str]:
    return [
        "BEGIN",
        f"UPDATE accounts SET balance = balance + {n % 97} WHERE id = {n * 7919 % ACCOUNTS}",
        f"UPDATE accounts SET balance = balance - {n % 97} WHERE id = {n * 104729 % ACCOUNTS}",
        f"INSERT INTO writes VALUES ({n})",
        "COMMIT",
    ]


def write_forever(write: Callable[[int], object]) -> None:
    while not IS_NEW:
        time.sleep(1000)
    acknowledged = os.open("/tmp/acknowledged", os.O_CREAT | os.O_WRONLY)
    for n in itertools.count(1):
        write(n)
        os.pwrite(acknowledged, struct.pack("q", n), 0)
        time.sleep(0.002)


def wait_for(*command: str) -> None:
    while subprocess.run(command, capture_output=True, check=False).returncode:
        time.sleep(0.1)


def through_client(*command: str) -> None:
    client = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1)

    def execute(statements: list[str]) -> None:
        assert client.stdin and client.stdout
        client.stdin.write(";\n".join([*statements, "SELECT 1;\n"]))
        assert client.stdout.readline() == "1\n"

    if IS_NEW:
        execute(["BEGIN", *TABLES, "COMMIT"])
    write_forever(lambda n: execute(transfer(n)))


def become_nobody(*directories: str) -> None:
    for directory in directories:
        os.chown(directory, 65534, 65534)
    os.setgid(65534)
    os.setuid(65534)


def create_postgres(scale: str, *settings: str) -> list[str]:
    """Returns the command of the server."""
    os.environ.update(
        PATH=f"{POSTGRES}:/usr/bin", PGDATA="/data/pg", PGHOST="/tmp", PGUSER="test", PGDATABASE="postgres"
    )
    become_nobody("/data", "/log")
    if not Path("/data/pg").exists():
        subprocess.run(["initdb", "-U", "test", "-A", "trust", "--data-checksums", "--waldir", "/log/wal"], check=True)
        subprocess.run(["pg_ctl", "start", "-o", "-k /tmp -c listen_addresses="], check=True)
        subprocess.run(["pgbench", "--initialize", "--quiet", "--scale", scale], check=True)
        subprocess.run(["psql", "-c", "CREATE EXTENSION amcheck"], check=True)
        subprocess.run(["pg_ctl", "stop"], check=True)
    return ["postgres", "-k", "/tmp", "-c", "listen_addresses=", *settings]


def postgres() -> None:
    # Small buffers and frequent checkpoints, so that all files change all the time.
    server = create_postgres("1", "-c", "shared_buffers=4MB", "-c", "max_wal_size=32MB", "-c", "min_wal_size=32MB")
    if not IS_NEW:
        os.execvp(server[0], server)
    subprocess.Popen(server)
    wait_for("pg_isready")
    subprocess.Popen(["pgbench", "--no-vacuum", "--client", "2", "--rate", "200", "--time", "1000000"])
    through_client("psql", "-qAt")


def postgres_alone() -> None:
    server = create_postgres(sys.argv[2])
    os.execvp(server[0], server)


def mariadb() -> None:
    become_nobody("/data", "/log")
    options = ["--no-defaults", "--datadir=/data", "--innodb-log-group-home-dir=/log", "--innodb-log-file-size=8M"]
    if IS_NEW:
        install = ["mariadb-install-db", *options, "--auth-root-authentication-method=normal", "--force"]
        subprocess.run(install, check=True)
    subprocess.Popen(
        ["/usr/sbin/mariadbd", *options, "--socket=/tmp/db", "--skip-networking", "--innodb-buffer-pool-size=8M"]
    )
    client = [
        "mariadb",
        "--no-defaults",
        "--socket=/tmp/db",
        "--user=root",
        "--unbuffered",
        "--skip-column-names",
        "test",
    ]
    wait_for(*client, "-e", "SELECT 1")
    through_client(*client)


def sqlite() -> None:
    database = sqlite3.connect("/data/db", isolation_level=None)
    if IS_NEW:
        settings = ["PRAGMA journal_mode=WAL", "PRAGMA wal_autocheckpoint=20"]
        database.executescript(";".join([*settings, "BEGIN", *TABLES, "COMMIT"]))
    write_forever(lambda n: database.executescript(";".join(transfer(n))))


def mapped() -> None:
    """Writes each number to all slots in turn. The pages stay dirty, so the times of the file do not change."""
    with Path("/data/slots").open("w+b") as file:
        file.truncate(SLOTS * SLOT_BYTES)
        # `struct.pack_into` would write zeros first.
        numbers = memoryview(mmap.mmap(file.fileno(), 0)).cast("q")

    def write(number: int) -> None:
        for slot in range(SLOTS):
            numbers[slot * SLOT_BYTES // numbers.itemsize] = number

    write_forever(write)


if __name__ == "__main__":
    globals()[sys.argv[1]]()
