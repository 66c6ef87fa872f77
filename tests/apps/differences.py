"""The differences from docker compose that are intended. Each is a row of the table in docs/compose.md."""

import re
from dataclasses import dataclass

from tests.apps.generator import HOST_PATH_MOUNT, NODES, File
from tests.apps.images import HERE
from tests.apps.observation import ADDRESSES, BY_NAME, BY_NAME_V6, BY_PORT, FILES, HOST, NOTHING, Observation, Question
from tests.lab import expect

MANUAL = HERE.parents[1] / "docs/compose.md"


@dataclass(frozen=True)
class Difference:
    file: File
    question: Question
    compose: Observation
    wharfie: Observation

    @property
    def expected(self) -> str | None:
        return self.compose.answers.get(self.question)

    @property
    def got(self) -> str | None:
        return self.wharfie.answers.get(self.question)

    def __str__(self) -> str:
        return f"{self.question}: {self.got}, but under docker compose {self.expected}"


def service_has_one_address(difference: Difference) -> bool:
    file, (asker, kind, name) = difference.file, difference.question
    if kind != ADDRESSES:
        return False
    owners = difference.compose.answers[Question(asker, BY_NAME, name)].split(", ")
    if not set(owners) <= file.services.keys():
        return False
    modes = {owner: file.services[owner].get("deploy", {}).get("endpoint_mode") for owner in owners}
    return difference.got == str(sum(file.replicas(owner) if modes[owner] == "dnsrr" else 1 for owner in owners))


def host_path_is_that_of_the_node(difference: Difference) -> bool:
    asker, kind, directory = difference.question
    if kind != FILES or directory != HOST_PATH_MOUNT.split(":")[1]:
        return False
    is_replicated = difference.file.replicas(asker.partition("/")[0]) > 1
    return is_replicated and difference.wharfie.hosts[asker] != NODES[0] and difference.got == NOTHING


def link_keeps_name_of_container(difference: Difference) -> bool:
    file, (asker, kind, name) = difference.file, difference.question
    if kind not in (BY_NAME, BY_NAME_V6, ADDRESSES):
        return False
    service, number = asker.split("/")
    # A sidecar has the links of the container whose network it shares.
    service = file.services[service].get("network_mode", service).removeprefix("service:")
    for other in (link.partition(":")[0] for link in file.services[service].get("links", [])):
        if name == f"{file.name}-{other}-{number}":
            return kind != ADDRESSES and difference.got == f"{other}/{number}"
        if name == f"{file.name}-{other}-1" and "container_name" in file.services[other]:
            return difference.got == ("1" if kind == ADDRESSES else other)
    return False


def internal_port_is_on_loopback(difference: Difference) -> bool:
    file, (asker, kind, port) = difference.file, difference.question
    if (asker, kind, difference.expected) != (HOST, BY_PORT, NOTHING):
        return False
    ((name, service),) = (item for item in file.services.items() if f"{port}:80" in item[1].get("ports", []))
    is_internal = all(file.networks[network].get("internal") for network in service["networks"])
    return is_internal and difference.got == f"{name}/1"


# By the first column of the table.
INTENDED = {
    "address of a service": service_has_one_address,
    "`links` to replicas": link_keeps_name_of_container,
    "ports on `internal` networks": internal_port_is_on_loopback,
    "host paths of replicas": host_path_is_that_of_the_node,
}


def check_manual() -> None:
    section = MANUAL.read_text().partition("## Differences in a cluster\n")[2].partition("\n## ")[0]
    missing = INTENDED.keys() - set(re.findall(r"^\| (.+?) \|", section, re.MULTILINE))
    expect(not missing, f"the table `Differences in a cluster` in {MANUAL} lacks {missing}")


def unintended(file: File, compose: Observation, wharfie: Observation) -> list[Difference]:
    questions = sorted(compose.answers.keys() | wharfie.answers.keys())
    compared = (Difference(file, question, compose, wharfie) for question in questions)
    different = (one for one in compared if one.got != one.expected)
    return [one for one in different if not any(is_intended(one) for is_intended in INTENDED.values())]
