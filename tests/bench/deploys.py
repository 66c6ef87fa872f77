"""Times the way from a changed line to serving it, on three hosts, against a registry and Swarm.

images    `wharfie image push` to two nodes, against a push to a registry and two pulls
releases  `wharfie up --build --wait` of three replicas, against `docker build`, a push and `docker stack deploy`
"""

import argparse
import base64
import contextlib
import json
import os
import statistics
import subprocess
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.lab import Lab, LabHost, eventually, expect
from tests.lab.traffic import Exchange, Traffic

ENGINES = {"containerd": "28-containerd", "overlay2": "28"}
REGISTRY = "127.0.0.1:5000"
REPLICAS = 3


def report(what: str, ours: list[float], theirs: list[float], goal: float) -> None:
    one, other = statistics.median(ours), statistics.median(theirs)
    print(f"| {what} | {one:.2f} | {other:.2f} | {one / other:.2f} | {goal} |", flush=True)


def start_registries(lab: Lab, hosts: Iterable[LabHost]) -> None:
    """They share one storage, and end with the lab. An Engine needs no TLS for one on its loopback."""
    settings = {"version": "0.1", "log": {"level": "error"}, "http": {"addr": REGISTRY}}
    settings["storage"] = {"filesystem": {"rootdirectory": str(lab.directory / "registry")}}
    file = lab.directory / "registry.yaml"
    file.write_text(json.dumps(settings))
    for host in hosts:
        host.run("sh", "-c", 'setsid docker-registry serve "$0" </dev/null >/dev/null 2>&1 &', str(file))
        eventually(lambda host=host: host.run("curl", "-fsS", "--noproxy", "*", f"http://{REGISTRY}/v2/"))


def build_dependencies(host: LabHost, megabytes: int) -> None:
    """The image `dependencies`, with two new layers of text that compresses to three quarters."""
    folder = host.lab.directory / "dependencies"
    folder.mkdir(exist_ok=True)
    for name in ("one", "two"):
        with (folder / name).open("wb") as file:
            for _ in range(megabytes // 2):
                file.write(base64.b64encode(os.urandom(750_000)))
    (folder / "Dockerfile").write_text("FROM busybox\nCOPY one /one\nCOPY two /two\n")
    host.run("docker", "build", "-q", "-t", "dependencies", str(folder))


def change_line(lab: Lab) -> str:
    """Gives the application a new last layer of 100 kB, and returns what it serves."""
    version = os.urandom(8).hex()
    (lab.project / "www").mkdir(exist_ok=True)
    (lab.project / "www/index.html").write_text(version)
    (lab.project / "www/code").write_bytes(os.urandom(100_000))
    (lab.project / "Dockerfile").write_text('FROM dependencies\nCOPY www /www\nCMD ["httpd", "-f", "-h", "/www"]\n')
    return version


def images(lab: Lab, store: str, options: argparse.Namespace) -> None:
    first, *others = lab.hosts.values()

    def by_wharfie(image: str) -> None:
        first.wharfie("image", "push", image)

    def by_registry(image: str) -> None:
        first.run("docker", "push", "-q", image)
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda host: host.run("docker", "pull", "-q", image), others))

    def timed(send: Callable[[str], None]) -> float:
        image = f"{REGISTRY}/app:{change_line(lab)}"
        first.run("docker", "build", "-q", "-t", image, str(lab.project))
        os.sync()
        began = time.monotonic()
        send(image)
        took = time.monotonic() - began
        others[-1].run("docker", "run", "--rm", "--network", "none", image, "true")
        return took

    whole: dict[object, list[float]] = {by_wharfie: [], by_registry: []}
    changed: dict[object, list[float]] = {by_wharfie: [], by_registry: []}
    for _ in range(options.rounds):
        for send in (by_registry, by_wharfie):
            build_dependencies(first, options.size)
            whole[send].append(timed(send))
            changed[send] += [timed(send) for _ in range(5)]
    report(f"{store}: a changed layer of {options.size} MB, to two nodes", *changed.values(), 1)
    report(f"{store}: the whole image", *whole.values(), 0.7)


@contextlib.contextmanager
def healthy_containers(lab: Lab) -> Iterator[Callable[[], float]]:
    """Yields a function that waits until all replicas have become healthy, and returns when the last one did."""
    file = lab.directory / "events"
    command = ("docker", "events", "--filter", "event=health_status", "--format", "{{.TimeNano}} {{.Action}}")
    file.write_text("")
    with file.open("a") as output:
        since = ("--since", str(time.time()))
        readers = [
            subprocess.Popen([command[0], "-H", host.engine, *command[1:], *since], stdout=output)
            for host in lab.hosts.values()
        ]

    def last() -> float:
        times = [int(line.split()[0]) for line in file.read_text().splitlines() if line.endswith(" healthy")]
        expect(len(times) >= REPLICAS, f"{len(times)} replicas are healthy")
        return max(times) / 1e9 - time.time() + time.monotonic()

    try:
        time.sleep(1)
        yield lambda: eventually(last)
    finally:
        for reader in readers:
            reader.terminate()
            reader.wait()


def release_by_wharfie(lab: Lab, service: dict[str, object], rounds: int) -> tuple[list[float], list[float]]:
    """The times until all replicas serve the new version and no old one answers, and until the command ends."""
    host = lab.hosts["h1"]
    own = {"build": ".", "deploy": {"replicas": REPLICAS}, "x-wharfie": {"ingress": "app.lan"}}
    (lab.project / "compose.yaml").write_text(json.dumps({"services": {"web": service | own}}))
    change_line(lab)
    host.wharfie("up", "--build", "--wait")
    eventually(lambda: host.run("curl", "-fsS", "--noproxy", "*", "-H", "Host: app.lan", "http://127.0.0.1/"))
    traffic = Traffic(lab, Exchange, Path(__file__).with_name("client.py"))
    traffic.start(host)
    serving, ending = [], []
    for _ in range(rounds):
        version = change_line(lab)
        with healthy_containers(lab) as wait:
            began = time.monotonic()
            host.wharfie("up", "--build", "--wait")
            ending.append(time.monotonic() - began)
            old = [request.began for request in traffic.requests if request.text != version]
            serving.append(max([wait(), *old]) - began)
    traffic.stop(host)
    expect(not any(request.failed for request in traffic.requests), "requests have failed")
    host.wharfie("down")
    return serving, ending


def release_by_swarm(lab: Lab, service: dict[str, object], rounds: int) -> list[float]:
    """The times until all new replicas are healthy. Swarm's service addresses need IPVS, so no requests are sent."""
    host = lab.hosts["h1"]
    deploy = {"replicas": REPLICAS, "endpoint_mode": "dnsrr", "update_config": {"order": "start-first"}}
    file = lab.directory / "stack.yaml"
    times = []
    for _ in range(rounds + 1):
        image = f"{REGISTRY}/app:{change_line(lab)}"
        file.write_text(
            json.dumps({"version": "3.8", "services": {"web": service | {"image": image, "deploy": deploy}}})
        )
        with healthy_containers(lab) as wait:
            began = time.monotonic()
            host.run("docker", "build", "-q", "-t", image, str(lab.project))
            host.run("docker", "push", "-q", image)
            host.run("docker", "stack", "deploy", "--detach=true", "-c", str(file), "app")
            times.append(wait() - began)
        state = ("docker", "service", "inspect", "--format", "{{json .UpdateStatus}}", "app_web")
        eventually(lambda state=state: expect('"updating"' not in host.run(*state), "Swarm is updating"))
    host.run("docker", "stack", "rm", "app")
    for one in lab.hosts.values():
        eventually(lambda one=one: expect("app_" not in one.run("docker", "network", "ls"), "the stack is still there"))
    return times[1:]


def releases(lab: Lab, store: str, options: argparse.Namespace) -> None:
    first, *others = lab.hosts.values()
    build_dependencies(first, options.size)
    check = {"test": "wget -qO /dev/null http://127.0.0.1/"}
    cases = [
        ("every 2 s", check | {"interval": "2s"}, options.rounds, 0.3),
        ("at the default interval", check, 1, 0.15),
    ]
    cases = cases[: 1 if options.quick else 2]
    ours = [release_by_wharfie(lab, {"init": True, "healthcheck": check}, options.rounds) for _, check, *_ in cases]
    for host in lab.hosts.values():
        host.kill_agent()
    first.run("docker", "swarm", "init", "--advertise-addr", first.address)
    token = first.run("docker", "swarm", "join-token", "-q", "worker").strip()
    for host in others:
        host.run("docker", "swarm", "join", "--token", token, f"{first.address}:2377")
    for (name, check, rounds, goal), (serving, ending) in zip(cases, ours, strict=True):
        theirs = release_by_swarm(lab, {"init": True, "healthcheck": check}, rounds)
        what = f"{store}: a release with a health check {name} (`up` ends after {statistics.median(ending):.1f} s)"
        report(what, serving, theirs, goal)


def main() -> None:
    parts = {"images": images, "releases": releases}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--part", choices=parts, action="append", help="by default both")
    parser.add_argument("--store", choices=ENGINES, action="append", help="the Engines' image store; by default both")
    parser.add_argument("--size", type=int, default=200, help="MB of dependencies")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument(
        "--quick", action="store_true", help="leave out the default interval, with which Swarm takes minutes"
    )
    options = parser.parse_args()
    print("| what | Wharfie, s | registry and Swarm, s | ratio | goal |\n| --- | --- | --- | --- | --- |")
    for store in options.store or ENGINES:
        for part in options.part or parts:
            lab = Lab()
            try:
                lab.project.mkdir()
                lab.start([ENGINES[store]])
                start_registries(lab, lab.hosts.values())
                parts[part](lab, store, options)
            finally:
                lab.remove()


if __name__ == "__main__":
    main()
