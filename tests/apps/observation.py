"""What the containers of a generated file can resolve and reach, in terms that do not depend on addresses."""

from collections import defaultdict
from dataclasses import dataclass
from typing import Any, NamedTuple

from tests.apps.generator import File
from tests.apps.images import HERE
from tests.apps.network import OUTSIDE_NAME
from tests.apps.project import Project
from tests.lab import LabHost, expect, run

LOOK_AROUND = (HERE / "look-around").read_text()
NUMBER_LABEL = "com.docker.compose.container-number"
NOTHING = "nothing"
# The askers besides tasks. The host uses its loopback address.
LAN = "the LAN"
HOST = "the host"


class Question(NamedTuple):
    # A task such as `web/1`, or a machine.
    asker: str
    kind: str
    subject: str = ""

    def __str__(self) -> str:
        return " ".join(self).strip()


# The kinds of questions.
HEALTH = "has the health"
BY_NAME = "reaches by the name"
BY_NAME_V6 = "reaches over IPv6 by the name"
ADDRESSES = "gets this many addresses for"
BY_ADDRESS = "reaches at the address of"
BY_PORT = "reaches at the port"
FILES = "finds in"


@dataclass(frozen=True)
class Task:
    host: LabHost
    service: str
    # As the Engine describes its container.
    details: Any

    @property
    def name(self) -> str:
        return f"{self.service}/{self.details['Config']['Labels'][NUMBER_LABEL]}"


@dataclass(frozen=True)
class Observation:
    answers: dict[Question, str]
    # The host of each task.
    hosts: dict[str, str]


def tasks_of(project: Project) -> list[Task]:
    tasks = []
    for container in project.containers():
        host = project.host.lab.hosts[container.host]
        tasks.append(Task(host, container.service, host.ask_engine(f"/containers/{container.id}/json")))
    return tasks


def parse(output: str) -> dict[str, dict[str, list[str]]]:
    """Sorts the lines of `look-around` by their first and second word."""
    found: dict[str, dict[str, list[str]]] = defaultdict(lambda: defaultdict(list))
    for line in filter(None, output.splitlines()):
        verb, key, value = line.split(" ", 2)
        found[verb][key].append(value)
    return found


def observe(file: File, project: Project) -> Observation:
    tasks = tasks_of(project)
    names = sorted(task.name for task in tasks)
    wanted = sorted(f"{name}/{number + 1}" for name in file.services for number in range(file.replicas(name)))
    expect(names == wanted, f"{names} run instead of {wanted}")

    servers = [task for task in tasks if "networks" in file.services[task.service]]
    by_host_name = {task.details["Config"]["Hostname"]: task.name for task in servers}
    container_names = {task.details["Name"].removeprefix("/") for task in tasks}
    addresses = {
        f"{task.name} on {network} ({family})": f"{attachment[family]}:80"
        for task in servers
        for network, attachment in task.details["NetworkSettings"]["Networks"].items()
        for family in ("IPAddress", "GlobalIPv6Address")
        if attachment[family]
    }
    ports = {port: f"{project.host.address}:{port.rpartition(':')[2]}" for port in file.ports()}

    def responder(found: dict[str, list[str]], target: str) -> str:
        (text,) = found.get(target, [NOTHING])
        return by_host_name.get(text, text)

    answers = {}
    looked_up = [*file.names(), OUTSIDE_NAME]
    arguments = ("look-around", " ".join(looked_up), " ".join([*addresses.values(), *ports.values()]))
    for task in tasks:
        directories = [mount.split(":")[1] for mount in file.services[task.service].get("volumes", [])]
        script = ("sh", "-c", LOOK_AROUND, *arguments, " ".join(directories))
        found = parse(task.host.run("docker", "exec", task.details["Id"], *script))
        answers[Question(task.name, HEALTH)] = task.details["State"].get("Health", {}).get("Status", "none")
        for name in looked_up:
            for kind, verb in ((BY_NAME, "resolves"), (BY_NAME_V6, "resolves6")):
                reached = {responder(found["reaches"], target) for target in found[verb][name]}
                if name not in container_names:
                    reached = {one.partition("/")[0] for one in reached}
                answers[Question(task.name, kind, name)] = ", ".join(sorted(reached)) or "no such name"
            answers[Question(task.name, ADDRESSES, name)] = str(len(found["resolves"][name]))
        for kind, subjects in ((BY_ADDRESS, addresses), (BY_PORT, ports)):
            for subject, target in subjects.items():
                answers[Question(task.name, kind, subject)] = responder(found["reaches"], target)
        for directory in directories:
            answers[Question(task.name, FILES, directory)] = ", ".join(sorted(found["has"][directory])) or NOTHING

    loopback = {port: f"127.0.0.1:{port.rpartition(':')[2]}" for port in file.ports()}
    for asker, machine, subjects in ((LAN, "c1", ports), (HOST, project.host.name, loopback)):
        if subjects:
            script = ("busybox", "sh", "-c", LOOK_AROUND, "look-around", "", " ".join(subjects.values()))
            found = parse(run(project.host.lab.command("exec", machine, "--", *script)))
            for subject, target in subjects.items():
                answers[Question(asker, BY_PORT, subject)] = responder(found["reaches"], target)
    return Observation(answers, {task.name: task.host.name for task in tasks})
