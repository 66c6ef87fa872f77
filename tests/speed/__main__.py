"""Fails if a release build needs clearly more instructions than the latest release. Run it as `make test-speed`.

callgrind counts the instructions outside of the kernel, which hardly depend on the machine or its load.
"""

import contextlib
import json
import re
import shlex
import socket
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

from tests.lab import Lab, LabHost, eventually, expect, name_of, run_scenarios
from tests.lab.released import released_program

MAX_RATIO = 1.1
REQUESTS = 5000
PROXY, SERVER = "127.0.0.1:8080", "127.0.0.1:8081"
NGINX = """daemon off; master_process off; pid {directory}/nginx.pid; error_log stderr; events {{}}
http {{ access_log off; keepalive_requests 1000000; server {{ listen {server}; return 200 'a small body'; }} }}"""


class Counted:
    """A script that runs a program under callgrind."""

    def __init__(self, lab: Lab, program: Path) -> None:
        self.program = program
        self.directory = Path(tempfile.mkdtemp(dir=lab.directory))
        self.script = self.directory / "wharfie"
        command = ["valgrind", "-q", "--tool=callgrind", f"--callgrind-out-file={self.directory}/out.%p", str(program)]
        self.script.write_text(f'#!/bin/sh\nexec {shlex.join(command)} "$@"\n')
        self.script.chmod(0o755)

    def instructions(self) -> int:
        texts = [file.read_text() for file in self.directory.glob("out.*")]
        totals = [int(total) for text in texts for total in re.findall(r"^totals: (\d+)", text, re.MULTILINE)]
        expect(totals, "callgrind has counted nothing")
        return sum(totals)


@contextlib.contextmanager
def running(host: LabHost, *command: str) -> Iterator[None]:
    with subprocess.Popen(host.lab.command("exec", host.name, "--", *command)) as process:
        try:
            yield
        finally:
            process.terminate()


def config_of_1000_services(host: LabHost, counted: Counted) -> None:
    services = {
        f"service-{number}": {
            "image": f"app-{number}:${{TAG:-latest}}",
            "environment": {"MODE": "${MODE:-production}"},
            "ports": [f"{10000 + number}:80"],
            "volumes": ["./config:/config:ro"],
            "depends_on": [f"service-{number - 1}"] if number % 10 else [],
            "healthcheck": {"test": ["CMD", "true"], "interval": "10s"},
        }
        for number in range(1000)
    }
    (host.lab.project / "compose.yaml").write_text(json.dumps({"services": services}, indent=1))
    host.program = counted.script
    expect(json.loads(host.wharfie("config", "--format", "json"))["services"].keys() == services.keys(), "wrong output")


def up_with_nothing_to_do(host: LabHost, counted: Counted) -> None:
    """Counts the command, and not its agent."""
    service = {"image": "busybox", "command": "sleep 100000", "network_mode": "none", "deploy": {"replicas": 10}}
    (host.lab.project / "compose.yaml").write_text(json.dumps({"services": {"idle": service}}))
    host.program = counted.program
    host.start_agent()
    try:
        host.wharfie("up", "-d")
        before = set(host.containers())
        host.program = counted.script
        host.wharfie("up", "-d")
        expect(set(host.containers()) == before, "containers were replaced")
    finally:
        host.kill_agent()


def proxy_requests(host: LabHost, counted: Counted, *options: str) -> None:
    control, file = counted.directory / "proxy", counted.directory / "nginx.conf"
    file.write_text(NGINX.format(directory=counted.directory, server=SERVER))
    config = {
        "settings": {},
        "listen": [{"address": PROXY, "tls": False}],
        "routes": [{"name": "all", "rule": {"all": []}, "priority": 0, "targets": [{"service": "web"}]}],
        "services": {"web": [SERVER]},
        "certificates": [],
    }
    with running(host, "nginx", "-c", str(file)), running(host, str(counted.script), "proxy", str(control)):
        eventually(lambda: expect(control.exists(), "the proxy has no socket"))
        eventually(lambda: host.run("curl", "-fsS", "--noproxy", "*", SERVER))
        with socket.socket(socket.AF_UNIX) as connection:
            connection.connect(str(control))
            connection.sendall(json.dumps({"configure": config}).encode() + b"\n")
            expect(not json.loads(connection.makefile().readline())["failed"], "the proxy does not listen")
        result = host.run("h2load", *options, f"--requests={REQUESTS}", f"http://{PROXY}/")
        expect(f"{REQUESTS} 2xx" in result, result)


def proxy_http1(host: LabHost, counted: Counted) -> None:
    proxy_requests(host, counted, "--h1")


def proxy_http2(host: LabHost, counted: Counted) -> None:
    proxy_requests(host, counted)


def compare(lab: Lab, work: Callable[[LabHost, Counted], None]) -> None:
    counts = []
    for program in (released_program(lab.directory), lab.programs / "wharfie"):
        counted = Counted(lab, program)
        work(lab.hosts["h1"], counted)
        counts.append(counted.instructions())
    released, own = counts
    print(f"{name_of(work)}: {own:,} instructions, {own / released:.2f} of the release's", flush=True)
    expect(own <= MAX_RATIO * released, f"the limit is {MAX_RATIO}")


def main() -> int:
    works = {name_of(work): work for work in (config_of_1000_services, up_with_nothing_to_do, proxy_http1, proxy_http2)}
    lab = Lab()
    try:
        lab.create([], 1)
        lab.project.mkdir()
        lab.hosts["h1"].create_directories()
        return run_scenarios(works, lambda name: compare(lab, works[name]))
    finally:
        lab.remove()


if __name__ == "__main__":
    sys.exit(main())
