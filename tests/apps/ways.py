"""The ways to run the applications. Each has one lab for all of them, and probes them after every stage."""

import json
import logging
import re
import shlex
import shutil
import time
from collections import Counter
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.apps import images
from tests.apps.applications import Application, Client
from tests.apps.network import resolver, router_address, use_resolver
from tests.apps.project import Project
from tests.lab import Container, Failure, Lab, LabHost, eventually, expect

OUTAGE_SECONDS = 60
# After a boot, an agent may wait two minutes for the other hosts.
RECOVERY_TIMEOUT_SECONDS = 300
AGENT_LOG_LINES = 15
# Two intervals of default copies, and their transfer.
COPY_TIMEOUT_SECONDS = 700


def answers_file(application: Application) -> Path:
    """Where the answers under docker compose are kept, so that the other ways can run alone."""
    return images.CACHE / "answers" / f"{application.name}.json"


class Trial:
    """The applications in one lab. One that fails is reported and left out of the later stages."""

    def __init__(self, lab: Lab, way: str, applications: list[Application], hold: Callable[[Lab], None]) -> None:
        self.lab, self.way, self.applications, self.hold = lab, way, applications, hold
        self.uses_wharfie = way != "compose"
        self.hosts = list(lab.hosts.values())
        self.first = self.hosts[0]
        self.clients = {
            one.name: Client(Project(one.name, self.hosts, self.uses_wharfie), lab.directory / "clients" / one.name)
            for one in applications
        }
        self.failed: list[str] = []
        self.stages = 0
        self.stage_began = time.monotonic()

    def for_each(self, stage: str, action: Callable[[Application, Client], object]) -> None:
        def attempt(application: Application) -> None:
            client = self.clients[application.name]
            try:
                action(application, client)
            except Failure as failure:
                print(f"{self.way}, {stage}: {application.name} failed: {failure}\n{client.project.evidence()}")
                self.failed.append(application.name)

        before = len(self.failed)
        in_parallel(attempt, (one for one in self.applications if one.name not in self.failed))
        if len(self.failed) > before:
            self.print_view_of_agents()
            self.hold(self.lab)
        expect(len(self.failed) < len(self.applications), "no application is left")

    def print_view_of_agents(self) -> None:
        if self.uses_wharfie:
            print(f"-- wharfie status\n{self.first.wharfie('status', code=None)}")
        for host in self.hosts:
            if host.agent:
                print(f"-- the agent of {host.name}", *host.log.read_text().splitlines()[-AGENT_LOG_LINES:], sep="\n")

    def containers(self) -> set[Container]:
        return {container for host in self.hosts for container in host.containers()}

    def ask(self, application: Application, client: Client) -> None:
        """Runs all probes once. The first answers under docker compose become the expected ones."""
        is_first = not self.uses_wharfie and self.stages == 1
        expected = {} if is_first else json.loads(answers_file(application).read_text())
        before = client.project.containers()
        answers = {}
        for name, probe in application.probes.items():
            if client.project.has_lost_host and name in application.probes_of_host:
                continue
            try:
                answer = probe.ask(client).strip().replace(client.token, "TOKEN")
            except Failure as failure:
                raise Failure(f"{name}: {failure}") from None
            expect(probe.contains in answer, f"{name} answers {answer!r}, which lacks {probe.contains!r}")
            wanted = answer if is_first else expected.get(name)
            expect(answer == wanted, f"{name} answers {answer!r}, but under docker compose {wanted!r}")
            answers[name] = answer
        expect(client.project.containers() == before, f"the containers of {application.name} are still changing")
        logging.info("%s answers %s", application.name, answers)
        if is_first:
            answers_file(application).parent.mkdir(exist_ok=True)
            answers_file(application).write_text(json.dumps(answers, indent=2))

    def compare(self, stage: str) -> None:
        """Waits until each application gives the answers that it gave under docker compose."""
        self.stages += 1

        def wait(application: Application, client: Client) -> None:
            client.token = f"stage{self.stages}x"
            eventually(lambda: self.ask(application, client), RECOVERY_TIMEOUT_SECONDS, pause=3)

        self.for_each(stage, wait)
        for host in self.hosts:
            expect(not host.agent or "panicked" not in host.log.read_text(), f"the agent of {host.name} has panicked")
        passed = f"{len(self.applications) - len(self.failed)} of {len(self.applications)} applications pass"
        counts = sorted(Counter(container.host for container in self.containers()).items())
        places = ", ".join(f"{count} on {host}" for host, count in counts)
        seconds = time.monotonic() - self.stage_began
        print(f"{self.way}, {stage}: {passed} after {seconds:.0f} s; containers: {places}")
        self.stage_began = time.monotonic()

    def deploy(self) -> None:
        """Every host has the images, as if it could pull them."""
        archives = [images.archive(name) for name in sorted(set().union(*(one.images() for one in self.applications)))]

        def load_images(host: LabHost) -> None:
            for archive in archives:
                host.run("docker", "load", "--input", str(archive))

        def start(application: Application, client: Client) -> None:
            client.home.mkdir(parents=True)
            shutil.copytree(application.directory, client.project.directory)
            variables = f"DB_PASSWORD=tables-and-rows\nUPSTREAM={router_address(self.lab)}\n"
            (client.project.directory / ".env").write_text(variables)
            for prepare in application.preparations:
                prepare(client)
            client.project.command("up", "-d", "--wait")
            for use in application.first_uses:
                use(client)

        in_parallel(load_images, self.hosts)
        self.for_each("up", start)
        self.compare("up")

    def up_again(self) -> None:
        self.for_each("next up", lambda _, client: client.project.command("up", "-d", "--wait"))
        self.compare("next up")

    def join(self) -> None:
        for host in self.hosts[1:]:
            host.start_agent()
            host.wharfie("join", self.first.wharfie("token").strip())

    def drain(self, *options: str) -> None:
        logging.info("%s", self.first.wharfie("node", "drain", *options, self.first.name))
        self.compare(" ".join(["drain", *options]))
        self.first.wharfie("node", "undrain", self.first.name)

    def cut_power(self, hosts: list[LabHost], seconds: float) -> None:
        def boot(host: LabHost) -> None:
            host.boot()
            use_resolver(host)
            if self.uses_wharfie:
                host.start_agent()

        in_parallel(LabHost.power_off, hosts)
        time.sleep(seconds)
        in_parallel(boot, hosts)

    def outage(self) -> None:
        self.cut_power([self.first], OUTAGE_SECONDS)
        self.compare("outage")

    def lose_first(self) -> None:
        """Waits for copies from after now, switches the first host off for good, and follows `status`."""
        lost, began = self.first, time.monotonic()

        def check_copies() -> None:
            waited_ms = 1000 * (time.monotonic() - began)
            sets = json.loads(lost.ask_agent("/v1/data-sets?all=true"))
            late = [one for one in sets if not any(copy["age_ms"] < waited_ms for copy in one["copies"])]
            expect(not late, f"no recent copy of {[(one['members'], one['problems']) for one in late]}")

        eventually(check_copies, COPY_TIMEOUT_SECONDS, pause=5)
        lost.power_off()
        # The projects have the same list.
        self.hosts.remove(lost)
        self.first = self.hosts[0]

        def find_command() -> str:
            fixes = [one["fix"] for one in self.first.listing("status")[0]["Conditions"]]
            commands = set(re.findall(r"`wharfie (node rm --promote [^`]+)`", " ".join(fixes)))
            expect(len(commands) == 1, f"`status` advises {fixes}")
            return commands.pop()

        logging.info("%s", self.first.wharfie(*shlex.split(eventually(find_command)), "--yes"))
        self.compare("loss")

    def reboot(self) -> None:
        self.cut_power(self.hosts, 0)
        self.compare("reboot")


def in_parallel(action: Callable[..., object], items: Iterable[object]) -> None:
    pool = ThreadPoolExecutor(max_workers=8)
    try:
        list(pool.map(action, items))
    finally:
        # After Ctrl-C, the lab is removed without waiting for the other threads.
        pool.shutdown(wait=False, cancel_futures=True)


def compose(trial: Trial) -> None:
    """docker compose on one host"""
    trial.deploy()
    trial.reboot()


def single(trial: Trial) -> None:
    """Wharfie on one host"""
    trial.first.start_agent()
    trial.deploy()
    trial.reboot()


def joined(trial: Trial) -> None:
    """Wharfie on one host, which two others then join"""
    trial.first.start_agent()
    trial.deploy()
    before = {container.id: container for container in trial.containers()}
    trial.join()
    trial.compare("join")
    stopped = [before[key] for key in before.keys() - {container.id for container in trial.containers()}]
    expect(not stopped, f"the join has stopped {stopped}")
    trial.up_again()
    trial.drain()
    trial.outage()
    trial.reboot()


def cluster(trial: Trial) -> None:
    """Wharfie on a new cluster of three. The outage comes first, so that it finds most tasks on its host."""
    trial.first.start_agent()
    trial.join()
    trial.deploy()
    trial.outage()
    trial.drain("--volumes")
    trial.reboot()


def loss(trial: Trial) -> None:
    """Wharfie on one host, which two others join before it is lost with all data"""
    trial.first.start_agent()
    trial.deploy()
    trial.join()
    trial.up_again()
    trial.lose_first()


# With the number of hosts.
WAYS = {
    "compose": (compose, 1),
    "single": (single, 1),
    "joined": (joined, 3),
    "cluster": (cluster, 3),
    "loss": (loss, 3),
}


def run_way(name: str, applications: list[Application], engines: list[str], hold: Callable[[Lab], None]) -> None:
    way, hosts = WAYS[name]
    if way is compose:
        for application in applications:
            answers_file(application).unlink(missing_ok=True)
    unknown = [one.name for one in applications if way is not compose and not answers_file(one).exists()]
    known = [one for one in applications if one.name not in unknown]
    failed = []
    if known:
        lab = Lab()
        try:
            lab.project.mkdir()
            lab.create(engines, hosts)
            with resolver(lab):
                trial = Trial(lab, name, known, hold)
                way(trial)
                failed = trial.failed
        finally:
            lab.remove()
    expect(not unknown, f"{', '.join(unknown)} must first pass the way `compose`")
    expect(not failed, ", ".join(failed))
