"""The costs of a cluster to its agents, and the times of its overviews."""

import json
import re
import statistics
import time
from collections.abc import Callable
from pathlib import Path

from tests.lab import LabHost
from tests.scale.cluster import Cluster, route, service

UPS = 5
SECONDS_PER_UP = 6
CURL = ("curl", "-fsS", "--noproxy", "*")
DASHBOARD = "http://127.0.0.1:7701/ui/"


def processor_seconds(pid: int) -> float:
    """Reads the clock that clock_getcpuclockid(3) returns. It includes threads that have ended."""
    return time.clock_gettime((~pid << 3) | 2)


def mebibytes(pid: int, field: str) -> float:
    (kibibytes,) = re.findall(rf"{field}:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())
    return int(kibibytes) / 1024


def median_seconds(command: Callable[[], object]) -> float:
    times = []
    for _ in range(3):
        began = time.monotonic()
        command()
        times.append(time.monotonic() - began)
    return statistics.median(times)


def log_in(host: LabHost) -> str:
    """Returns the key of a session of the dashboard."""
    link = host.wharfie("dashboard").strip().split("#")[1]
    return host.run(*CURL, "-H", "X-Wharfie-Key: none", "-d", f"link={link}", f"{DASHBOARD}login").split('"')[1]


def print_figures(cluster: Cluster, idle_seconds: int) -> None:
    """The costs are means of the agents beside stand-ins, which have most of the tasks."""
    pids = [json.loads(host.ask_agent("/v1/info"))["pid"] for host in cluster.stand_ins]

    def measure(work: Callable[[], object]) -> tuple[float, float]:
        used, began = statistics.mean(map(processor_seconds, pids)), time.monotonic()
        work()
        return statistics.mean(map(processor_seconds, pids)) - used, time.monotonic() - began

    def deploy(kind: str) -> None:
        for stack in (f"{kind}{number}" for number in range(UPS)):
            web = service(stack, 1, f"node.hostname == {cluster.first.name}")
            cluster.up(stack, {"web": web | route(stack) if kind == "routed" else web})
            time.sleep(SECONDS_PER_UP)
        # All agents share the processors, so many need longer for their parts.
        time.sleep(len(pids) / 5)

    used, elapsed = measure(lambda: time.sleep(idle_seconds))
    idle = used / elapsed
    print(f"idle: {100 * idle:.2f} % of a core", flush=True)
    anonymous, resident = (statistics.mean(mebibytes(pid, field) for pid in pids) for field in ("RssAnon", "VmRSS"))
    print(f"memory: {anonymous:.0f} MiB anonymous, {resident:.0f} MiB resident", flush=True)
    for kind in ("plain", "routed"):
        used, elapsed = measure(lambda kind=kind: deploy(kind))
        print(f"a {kind} `up` elsewhere: {1000 * (used - idle * elapsed) / UPS:.0f} ms", flush=True)
    key = log_in(cluster.first)
    for name, command in {
        "status": lambda: cluster.first.wharfie("status"),
        "ps -A": lambda: cluster.first.wharfie("ps", "-A"),
        "the dashboard's overview": lambda: cluster.first.run(*CURL, "-H", f"X-Wharfie-Key: {key}", DASHBOARD),
    }.items():
        print(f"{name}: {median_seconds(command):.2f} s", flush=True)
