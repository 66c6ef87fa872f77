"""The shop on the lab's cluster: what steps do to it, and what must hold after each of them."""

import contextlib
import functools
import math
import shutil
import time
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

from tests.lab import Container, Lab, LabHost, eventually, expect, run
from tests.lab.inbox import Inbox
from tests.shop.traffic import Customers, Request

EXAMPLE = Path(__file__).resolve().parents[2] / "examples/shop"
REPLICAS = {"web": 3, "db": 1, "cache": 1}
NO_DATABASE = "the database is unavailable"
# The end of a problem that keeps returning is announced late.
RECOVERY_TIMEOUT_SECONDS = 300


@dataclass
class Exemption:
    """A period in which the manual does not promise that all goes well. It covers the requests that overlap it."""

    reason: str
    began: float = field(default_factory=time.monotonic)
    ended: float = math.inf
    # Covers only failures with this text, and only so many through each node.
    answer: str = ""
    per_node: float = math.inf

    def covers(self, request: Request) -> bool:
        overlaps = request.ended >= self.began and request.began <= self.ended
        # Whatever happens to the tasks, the proxy answers. It cannot complete a response whose task has died.
        is_answered = request.status != 0 or request.text.startswith("IncompleteRead")
        return overlaps and is_answered and self.answer in request.text


@dataclass
class Tally:
    """What the customers saw in one step."""

    requests: list[Request]
    lost: list[Request]
    may_fail: list[Exemption]
    may_lose: list[Exemption]

    @property
    def failed(self) -> list[Request]:
        return [request for request in self.requests if request.failed]

    def check(self) -> None:
        for kind, requests, exemptions in (
            ("requests failed", self.failed, self.may_fail),
            ("acknowledged orders were lost", self.lost, self.may_lose),
        ):
            wrong = [request for request in requests if not any(one.covers(request) for one in exemptions)]
            expect(not wrong, "\n  ".join([f"{len(wrong)} {kind} without a reason:", *map(str, wrong[:20])]))
            for one in exemptions:
                covered = list(filter(one.covers, requests))
                for node, count in Counter(request.node for request in covered).items():
                    problem = f"{count} {kind} through {node}, instead of at most {one.per_node}:"
                    expect(count <= one.per_node, "\n  ".join([problem, *map(str, covered[:20])]))


class Shop:
    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        self.traffic = Customers(lab)
        # A host without power that is in no cluster.
        self.spare: LabHost
        # The version with which every replica must answer.
        self.version = "1"
        self.may_fail: list[Exemption] = []
        self.may_lose: list[Exemption] = []
        self.tallied = 0
        self.lost: set[str] = set()
        # When the step began, in seconds since 1970, and whether it has caused a problem on purpose.
        self.step_began = time.time()
        self.has_fault = False
        shutil.copytree(EXAMPLE, lab.project, ignore=shutil.ignore_patterns("packed", ".env", "__pycache__"))
        run([str(lab.project / "prepare")])

    @functools.cached_property
    def inbox(self) -> Inbox:
        return Inbox(self.lab, 9100)

    def acknowledge(self, code: str) -> None:
        """Waits until the receiver and `status` on every node have an event, and acknowledges it."""
        self.has_fault = True
        self.inbox.wait_for(code, self.step_began)
        for host in self.hosts():
            listed = [condition["code"] for condition in host.listing("status")[0]["Conditions"]]
            expect(code in listed, f"`status` on {host.name} has no {code}, only {listed}")
        self.hosts()[-1].wharfie("ack", "--all")

    def check_messages(self) -> None:
        """A step without a fault causes no message, and the receiver learns the end of each problem."""
        told = self.inbox.conditions(self.step_began)
        expect(self.has_fault or not told, f"a step without a fault has caused messages: {told}")
        if len(self.hosts()) == len(self.lab.hosts):
            self.inbox.wait_until_resolved(RECOVERY_TIMEOUT_SECONDS)
        self.step_began, self.has_fault = time.time(), False

    def edit(self, file: str, old: str, new: str) -> None:
        path = self.lab.project / file
        text = path.read_text()
        expect(text.count(old) == 1, f"examples/shop/{file} does not contain `{old}` exactly once")
        path.write_text(text.replace(old, new))

    def hosts(self, but: LabHost | None = None) -> list[LabHost]:
        """The hosts that have power."""
        return [host for host in self.lab.hosts.values() if host.agent and host is not but]

    def containers(self, *services: str) -> set[Container]:
        """What really runs, according to the Engines."""
        found = (container for host in self.hosts() for container in host.containers())
        return {container for container in found if not services or container.service in services}

    def ids(self, *services: str) -> set[str]:
        return {container.id for container in self.containers(*services)}

    def host_of(self, service: str) -> LabHost:
        (container,) = self.containers(service)
        return self.lab.hosts[container.host]

    def sql(self, statement: str) -> list[str]:
        command = ["psql", "-h", "/tmp", "-U", "shop", "-qAtc", statement]
        return self.hosts()[0].wharfie("exec", "-T", "db", *command).splitlines()

    @contextlib.contextmanager
    def untouched(self, *services: str) -> Iterator[None]:
        """These services, or all, must have the same containers afterwards."""
        before = self.ids(*services)
        yield
        after = self.ids(*services)
        expect(before == after, f"containers of {', '.join(services) or 'the shop'} changed from {before} to {after}")

    def lan_range(self) -> str:
        return self.hosts()[0].address.rpartition(".")[0] + ".208/28"

    def lan_addresses(self) -> set[tuple[str, str]]:
        """The LAN addresses on the hosts' devices, with their hosts."""
        listed = ((host.name, host.run("ip", "-o", "address", "show", "to", self.lan_range())) for host in self.hosts())
        return {(line.split()[3], name) for name, lines in listed for line in lines.splitlines()}

    @contextlib.contextmanager
    def in_place(self) -> Iterator[None]:
        """The database, Redis and its LAN address must be where they were, with the same containers."""
        before = self.lan_addresses()
        with self.untouched("db", "cache"):
            yield
        after = self.lan_addresses()
        expect(before == after, f"the LAN addresses have changed from {before} to {after}")

    @contextlib.contextmanager
    def nobody_down(self) -> Iterator[None]:
        """No agent may declare another node down."""
        starts = {host: len(host.log.read_text()) for host in self.hosts()}
        yield
        logs = (host.log.read_text()[start:] for host, start in starts.items())
        verdicts = [line for log in logs for line in log.splitlines() if " is down: " in line]
        expect(not verdicts, f"a healthy node was declared down: {verdicts}")

    @contextlib.contextmanager
    def outage(self, reason: str, *, answer: str = "", per_node: float = math.inf) -> Iterator[None]:
        """Requests may fail from now on, until the block has ended and the shop has recovered."""
        exemption = Exemption(reason, answer=answer, per_node=per_node)
        self.may_fail.append(exemption)
        self.has_fault = True
        yield
        self.wait_until_recovered()
        exemption.ended = time.monotonic()

    @contextlib.contextmanager
    def losing_orders(self, reason: str, since: float = 0) -> Iterator[None]:
        """Orders that are placed during the block, or `since` seconds before it, may be missing afterwards."""
        exemption = Exemption(reason)
        exemption.began -= since
        self.may_lose.append(exemption)
        yield
        exemption.ended = time.monotonic()

    def wait_until_reported(self, *words: str, but: LabHost | None = None) -> None:
        """Waits until `status` on every node has a problem with all of these words, and fails for monitoring."""
        self.has_fault = True

        def check() -> None:
            for host in self.hosts(but):
                problems = host.listing("status")[0]["Troubles"]
                named = any(all(word in problem for word in words) for problem in problems)
                expect(named, f"`status` on {host.name} has no problem with {words}: {problems}")
                host.wharfie("status", "--quiet", code=1)

        eventually(check)

    def check_status(self) -> set[Container]:
        """Every task runs once and is healthy, and `status` names the hosts without power and nothing else."""
        running = self.containers()
        complete = Counter(container.service for container in running) == REPLICAS
        expect(complete and all(container.healthy for container in running), f"the Engines run {running}")
        down = [host.name for host in self.lab.hosts.values() if not host.agent]
        for host in self.hosts():
            (status,) = host.listing("status")
            problems = status["Troubles"]
            named = len(problems) == len(down) and all(f"node {name} " in " ".join(problems) for name in down)
            counted = (status["NodesUp"], status["Running"]) == (len(self.hosts()), len(running))
            expect(named and counted, f"{len(running)} containers run, down: {down}; {host.name} says {status}")
        return running

    def wait_until_recovered(self) -> None:
        """Waits until all is in place, and every replica has taken an order through every node, using the cache."""
        replicas = {container.id for container in eventually(self.check_status) if container.service == "web"}
        now = time.monotonic()

        def check() -> None:
            cached = (request for request in self.traffic.since(now) if request.order.get("price_from") == "cache")
            seen = {f"{request.order['replica']} through {request.node}" for request in cached}
            missing = {f"{replica} through {node}" for node in self.traffic.clients for replica in replicas} - seen
            expect(not missing, f"all looks well, but no order with a cached price came from {sorted(missing)}")

        eventually(check)

    def finish_step(self) -> Tally:
        """Checks the state that a step has left, and counts what happened since the previous step."""
        self.wait_until_recovered()
        versions = {request.order["version"] for request in self.traffic.next_requests(6) if request.order}
        expect(versions <= {self.version}, f"the shop answers with version {versions}, not {self.version}")
        self.check_status()
        self.check_messages()
        for host in self.lab.hosts.values():
            expect("panicked" not in host.log.read_text(), f"the agent of {host.name} has panicked")

        requests = list(self.traffic.requests)
        known = set(self.sql("SELECT id FROM orders")) | self.lost
        lost = [request for request in requests if request.order and request.order["id"] not in known]
        tally = Tally(requests[self.tallied :], lost, self.may_fail, self.may_lose)
        self.lost |= {request.order["id"] for request in lost}
        self.tallied, self.may_fail, self.may_lose = len(requests), [], []
        return tally
