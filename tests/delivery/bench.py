"""Measures following git on one node: the time to a rollout, 200 idle repositories, and the disk after 200 deploys."""

import argparse
import json
import os
import statistics
import tempfile
import time
from pathlib import Path

from tests.delivery.forge import printed
from tests.lab import Lab, LabHost, eventually, expect, run
from tests.lab.repository import GIT, Repository

SERVICE = {"init": True, "command": "sleep 100000", "stop_grace_period": "0s", "volumes": ["./files:/files:ro"]}
QUICK = {"deploy": {"update_config": {"monitor": "1ms"}}}


def repository(lab: Lab, name: str, port: int, service: dict[str, object]) -> tuple[Repository, str]:
    created = Repository(lab, lab.directory / name)
    (created.directory / "files").mkdir()
    files = {"compose.yaml": json.dumps({"services": {"app": service}}), "files/version": "0"}
    created.commit("First", files | {"Dockerfile": "FROM busybox\nCOPY payload /\n", "payload": ""})
    return created, created.serve(port)


def own_fetch(host: LabHost, url: str) -> float:
    """The time that git alone needs to list the branches and to fetch the head."""
    fetch = 'git ls-remote -q "$0" >/dev/null; git clone -q --depth 1 "$0" "$1"'
    script = f"a=$(date +%s%N); {fetch}; echo $(($(date +%s%N) - a))"
    with tempfile.TemporaryDirectory(dir=host.lab.directory) as target:
        # Without an address git asks DNS for the host's name.
        return int(host.run(*GIT[:-1], "EMAIL=test@example.org", "sh", "-c", script, url, target)) / 1e9


def latency(host: LabHost) -> None:
    """From the webhook to the Engine's first event for the service: the old container is told to stop."""
    source, url = repository(host.lab, "quick", 9418, {"image": "busybox", **SERVICE, **QUICK})
    secret = printed(host.wharfie("git", "add", "quick", url, "--webhook", "--every", "24h"), "Webhook secret")
    hook = f'date +%s.%N; curl -fsS --noproxy "*" -d x -H "X-Gitlab-Token: $0" http://{host.address}:7701/v1/git/quick/webhook'
    ours, theirs = [], []
    for number in range(1, 16):
        commit = source.commit("Next", {"files/version": str(number)})
        sent = float(host.run("sh", "-c", hook, secret))
        time.sleep(2)
        expect(commit[:8] in host.wharfie("git", "sync", "quick"), "the commit is not deployed")
        period = ("--since", str(sent), "--until", str(time.time()), "--filter", "type=container")
        ours.append(int(host.run("docker", "events", *period, "--format", "{{.TimeNano}}").split()[0]) / 1e9 - sent)
        theirs.append(own_fetch(host, url))
    median, fetch = statistics.median(ours), statistics.median(theirs)
    print(
        f"webhook to rollout: median {median:.2f} s, most {max(ours):.2f} s; git's own fetch {fetch:.2f} s", flush=True
    )
    host.wharfie("git", "rm", "quick")
    host.wharfie("-p", "quick", "down")


def share_of_a_core(host: LabHost, seconds: int) -> float:
    """In percent, with the programs that the agent has started and waited for."""
    stat = Path(f"/proc/{json.loads(host.ask_agent('/v1/info'))['pid']}/stat")

    def ticks() -> int:
        return sum(map(int, stat.read_text().rpartition(")")[2].split()[11:15]))

    before = ticks()
    time.sleep(seconds)
    return (ticks() - before) / os.sysconf("SC_CLK_TCK") / seconds * 100


def idle(host: LabHost, count: int) -> None:
    """Stacks without tasks, so that only the following is measured."""
    _, url = repository(host.lab, "idle", 9419, {"image": "busybox", "scale": 0, "network_mode": "none"})
    without = share_of_a_core(host, 30)
    for number in range(count):
        host.wharfie("git", "add", f"idle{number}", url)
    time.sleep(10)
    print(
        f"idle agent: {share_of_a_core(host, 120):.2f} % of a core with {count} repositories, {without:.2f} % with none"
    )


def disk(host: LabHost, count: int) -> None:
    """Each commit has a new image and new files, of 1 MB each. The history keeps its default of 50 versions."""
    source, url = repository(host.lab, "grows", 9420, {"build": ".", **SERVICE, **QUICK})
    host.wharfie("git", "add", "grows", url, "--every", "24h")
    engine = host.run("docker", "info", "--format", "{{.DockerRootDir}}").strip()
    for number in range(1, count + 1):
        for path in ("payload", "files/version"):
            (source.directory / path).write_bytes(os.urandom(1_000_000))
        source.commit("Next")
        host.wharfie("git", "sync", "grows")
        if number % 50 == 0:
            # Two rounds of the agent's search for what no version needs.
            time.sleep(65)
            sizes = [int(run(["du", "-smx", str(path)]).split()[0]) for path in (engine, host.disk / "state")]
            images = len(set(host.run("docker", "images", "--all", "--quiet").split()))
            print(f"after {number} deploys: Engine {sizes[0]} MB with {images} images, agent {sizes[1]} MB", flush=True)
    host.wharfie("git", "rm", "grows")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("parts", nargs="*", metavar="PART", help="latency, disk or idle; all by default")
    parser.add_argument("--count", type=int, default=200, help="number of deploys, and of repositories")
    options = parser.parse_args()
    parts = options.parts or ["latency", "disk", "idle"]
    lab = Lab()
    try:
        lab.project.mkdir()
        lab.start([], hosts=1)
        host = lab.hosts["h1"]
        eventually(lambda: host.wharfie("status"))
        if "latency" in parts:
            latency(host)
        if "disk" in parts:
            disk(host, options.count)
        if "idle" in parts:
            idle(host, options.count)
    finally:
        lab.remove()


if __name__ == "__main__":
    main()
