"""A cluster of any size, its stacks, and the checks that they work."""

import collections
import json
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.lab import Lab, LabHost, eventually, expect, run

REAL_ENGINES = 3
TASKS_PER_STACK = 10
FIRST_PORT = 20000
SETTLE_TIMEOUT_SECONDS = 900


def has_route(number: int) -> bool:
    return number % 6 == 0


def has_port(number: int) -> bool:
    return number % 6 == 3


def service(stack: str, replicas: int, *constraints: str) -> dict[str, object]:
    return {
        "image": "busybox",
        "command": ["sh", "-c", f"printf {stack} >/index.html; exec httpd -f -h /"],
        "stop_grace_period": "0s",
        "deploy": {"replicas": replicas, "placement": {"constraints": constraints}},
    }


def route(stack: str) -> dict[str, object]:
    """The cluster's own authority issues a certificate for the name."""
    return {"x-wharfie": {"ingress": {"host": f"{stack}.lan", "port": 80}}}


class Cluster:
    def __init__(self, lab: Lab, nodes: int, failure_timeout: str) -> None:
        self.lab = lab
        self.stacks = 0
        names = [f"h{number}" for number in range(REAL_ENGINES + 1, nodes + 1)]
        addresses = lab.create([], REAL_ENGINES, clients=names)
        lab.project.mkdir()
        self.first = lab.hosts["h1"]
        image = json.dumps(self.first.ask_engine("/images/busybox/json"))
        self.stand_ins = [self.start_stand_in(name, addresses[name], image) for name in names]
        lab.hosts |= {host.name: host for host in self.stand_ins}
        for host in lab.hosts.values():
            host.agent_options = ("--cluster-failure-timeout", failure_timeout)
        lab.start_agents()

    def start_stand_in(self, name: str, address: str, image: str) -> LabHost:
        """The lab ends the process with its host."""
        socket = self.lab.directory / f"{name}.sock"
        script = str(Path(__file__).with_name("engine.py"))
        command = self.lab.command("exec", name, "--", sys.executable, script, str(socket), image)
        with (self.lab.directory / "engines.log").open("a") as log:
            subprocess.Popen(command, stdout=log, stderr=log, start_new_session=True)
        eventually(lambda: expect(socket.exists(), f"the stand-in of {name} has not started"), pause=0.05)
        return LabHost(self.lab, name, address, f"unix://{socket}")

    def up(self, stack: str, services: dict[str, dict[str, object]], host: LabHost | None = None) -> None:
        (self.lab.project / f"{stack}.yaml").write_text(json.dumps({"name": stack, "services": services}))
        (host or self.first).wharfie("-f", f"{stack}.yaml", "up", "-d")

    def add_stacks(self, count: int) -> None:
        """A third of them have a route or a published port. Only a few may use the real Engines."""

        def add(number: int) -> None:
            stack = f"s{number}"
            constraints = ["engine.labels.kind == stand-in"] if number % 21 else []
            web = worker = service(stack, TASKS_PER_STACK // 2, *constraints)
            if has_route(number):
                web = web | route(stack)
            if has_port(number):
                web = web | {"ports": [f"{FIRST_PORT + number}:80"]}
            self.up(stack, {"web": web, "worker": worker})

        with ThreadPoolExecutor(2) as pool:
            list(pool.map(add, range(self.stacks, self.stacks + count)))
        self.stacks += count

    def wait_until_up(self, hosts: list[LabHost]) -> None:
        """Each of these hosts counts them as up, and all others as down."""
        expected = {name: "up" if host in hosts else "down" for name, host in self.lab.hosts.items()}

        def check(host: LabHost) -> None:
            states = {node["name"]: node["state"] for node in json.loads(host.ask_agent("/v1/nodes"))}
            expect(states == expected, f"{host.name} has {sorted(states.items() - expected.items())}")

        for host in hosts:
            eventually(lambda host=host: check(host))

    def wait_until_working(self, hosts: list[LabHost]) -> None:
        """The Engines of these hosts run all tasks, and the first and the last host serve each route and port."""
        eventually(lambda: self.check_tasks(hosts), SETTLE_TIMEOUT_SECONDS, pause=3)
        for host in (hosts[0], hosts[-1]):
            for number in range(self.stacks):
                if has_route(number) or has_port(number):
                    eventually(lambda host=host, number=number: self.check_page(host, number))

    def wait_until_well(self) -> None:
        self.wait_until_working(list(self.lab.hosts.values()))
        eventually(lambda: self.first.wharfie("status", "--quiet"), pause=3)

    def check_tasks(self, hosts: list[LabHost]) -> None:
        running = collections.Counter(container.stack for host in hosts for container in host.containers())
        stacks = (f"s{number}" for number in range(self.stacks))
        wrong = {stack: running[stack] for stack in stacks if running[stack] != TASKS_PER_STACK}
        expect(not wrong, f"{len(wrong)} stacks run a wrong number of tasks: {str(wrong)[:200]}")

    def check_page(self, host: LabHost, number: int) -> None:
        stack = f"s{number}"
        url = f"https://{stack}.lan/" if has_route(number) else f"http://{stack}.lan:{FIRST_PORT + number}/"
        curl = ("curl", "-fsSk", "--noproxy", "*", "--max-time", "5", "--connect-to", f"::{host.address}:", url)
        page = run(self.lab.command("exec", "c1", "--", *curl))
        expect(page == stack, f"{host.name} answers {page!r} to {url}")
