"""A deployment that a second attempt has finished knows its files and its warnings, like any other."""

import json
from typing import Any

from tests.delivery.home_lab import PRINT_VARIABLE, SERVICE, shell
from tests.delivery.pushes import followed, wait_for
from tests.lab import LabHost, eventually, expect
from tests.lab.repository import Repository
from tests.shop.shop import NO_DATABASE, Shop

PORT = 9420
NAME = "notes"
WAITING: dict[str, Any] = {
    "environment": {"VALUE": "new", "OTHER": "${NOT_SET}"},
    "volumes": ["./motd:/motd:ro", "data:/data"],
    "healthcheck": {"test": "test -e /data/ready", "interval": "1s", "start_period": "1h"},
}


def compose(settings: dict[str, Any]) -> dict[str, str]:
    return {"compose.yaml": json.dumps({"services": {"app": SERVICE | settings}, "volumes": {"data": {}}})}


def check_resumed_deployment(shop: Shop) -> LabHost:
    """Returns the host whose agent was killed. It gets no more requests."""
    lab = shop.lab
    client, repository = lab.hosts["h1"], Repository(lab, lab.directory / NAME)

    def expect_output(command: str, expected: str) -> None:
        printed = shell(client, NAME, command)
        expect(printed == expected, f"`{command}` prints {printed!r} instead of {expected!r}")

    repository.commit("Old", compose({"environment": {"VALUE": "old"}, "volumes": ["data:/data"]}))
    client.wharfie("git", "add", NAME, repository.serve(PORT), "--every", "5s")
    new = repository.commit("New", compose(WAITING) | {"motd": "first"})
    eventually(lambda: expect_output(PRINT_VARIABLE, "new"))
    poller = lab.hosts[followed(client, NAME)["node"]]
    shop.traffic.stop(poller)
    poller.kill_agent()
    poller.start_agent()
    eventually(lambda: shell(client, NAME, "touch /data/ready"))
    resumed = wait_for(client, new, "deployed", NAME)
    expect("interrupted" in client.wharfie("git", "logs", NAME), "the first attempt has finished")
    expect("NOT_SET" in json.dumps(resumed), f"the commit's warning is lost: {resumed}")

    client.wharfie("-p", NAME, "undo")
    repository.commit("Changes no stack", {"README.md": "Notes"})
    client.wharfie("git", "sync", NAME, code=None)
    expect_output(PRINT_VARIABLE, "old")
    repository.commit("Changes a mounted file", {"motd": "second"})
    client.wharfie("git", "sync", NAME)
    expect_output("cat /motd", "second")
    client.wharfie("git", "rm", NAME)
    client.wharfie("-p", NAME, "down", "--volumes", "--timeout", "0")
    return poller


def poller_killed_in_a_rollout(shop: Shop) -> None:
    with shop.outage("the cluster's names do not resolve on a host without its agent", answer=NO_DATABASE):
        poller = check_resumed_deployment(shop)
    shop.traffic.start(poller)
