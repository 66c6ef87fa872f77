"""A request for a poll, and its answer, reach a node before its disk has the changes that came before them."""

import contextlib
from collections.abc import Iterable

from tests.delivery.pushes import followed
from tests.lab import Failure, LabHost, expect
from tests.lab.repository import Repository
from tests.shop.shop import Shop

PORT = 9421
EMPTY = "services: {}"


def expect_beside(slow: Iterable[LabHost], client: LabHost, line: str, *commands: list[str]) -> None:
    """Runs `wharfie git` while some hosts have slow disks. The last command has to print the line."""
    with contextlib.ExitStack() as disks:
        for host in slow:
            disks.enter_context(host.slow_disk())
        *_, printed = [client.wharfie("git", *command) for command in commands]
    expect(line in printed, f"{commands} have not printed {line!r}: {printed}")


def name_polled_elsewhere(client: LabHost, url: str, prefix: str) -> str:
    """The poller depends on the name and on the ids of the nodes."""
    for name in (f"{prefix}-{number}" for number in range(20)):
        client.wharfie("git", "add", name, url)
        poller = followed(client, name)["node"]
        client.wharfie("git", "rm", name)
        client.wharfie("-p", name, "down")
        if poller != client.name:
            return name
    raise Failure(f"{client.name} polls all repositories")


def sync_beside_slow_disks(shop: Shop) -> None:
    client, *others = shop.lab.hosts.values()
    repository = Repository(shop.lab, shop.lab.directory / "empty")
    first = repository.commit("First", {"compose.yaml": EMPTY})
    repository.git("switch", "--quiet", "--create", "next")
    second = repository.commit("Second", {"compose.yaml": f"{EMPTY}\nx-version: 2"})
    repository.git("switch", "--quiet", "--create", "folders")
    repository.git("rm", "--quiet", "compose.yaml")
    (repository.directory / "empty-folder").mkdir()
    repository.commit("Third", {"empty-folder/compose.yaml": EMPTY})
    repository.git("switch", "--quiet", "main")
    url = repository.serve(PORT)
    name = name_polled_elsewhere(client, url, "empty")

    expect_beside(others, client, f"Stack {name} runs commit {first[:8]}", ["add", name, url])
    runs_second = f"Stack {name} runs commit {second[:8]}"
    expect_beside(others, client, runs_second, ["set", name, "--branch", "next"])
    client.wharfie("git", "pause", name)
    expect_beside(others, client, runs_second, ["resume", name], ["sync", name])
    client.wharfie("git", "rm", name)
    client.wharfie("-p", name, "down")

    expect_beside([client], client, "Up to date: 1 of 1 stack", ["add", name, url, "--branch", "folders", "--folders"])
    client.wharfie("git", "rm", name)
    client.wharfie("-p", "empty-folder", "down")
