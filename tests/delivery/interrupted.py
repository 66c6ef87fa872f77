"""A deployment that a second attempt has finished knows its files and its warnings, like any other."""

import json
from dataclasses import dataclass, field
from typing import Any

from tests.delivery.home_lab import PRINT_VARIABLE, SERVICE, shell
from tests.delivery.pushes import followed, wait_for
from tests.lab import LabHost, eventually, expect
from tests.lab.repository import Repository
from tests.shop.shop import NO_DATABASE, Shop

PORT = 9420
NAME = "notes"
UNREAD = "could not be read again"


def waiting(value: str) -> dict[str, Any]:
    return {
        "environment": {"VALUE": value, "OTHER": "${NOT_SET}"},
        "volumes": ["./motd:/motd:ro", "data:/data"],
        "healthcheck": {"test": f"test -e /data/{value}", "interval": "1s", "start_period": "1h"},
    }


def compose(settings: dict[str, Any]) -> dict[str, str]:
    return {"compose.yaml": json.dumps({"services": {"app": SERVICE | settings}, "volumes": {"data": {}}})}


@dataclass
class Notes:
    """A stack that follows a repository of its own."""

    shop: Shop
    repository: Repository
    # The hosts whose agents were killed get no more requests.
    killed: list[LabHost] = field(default_factory=list)

    @property
    def client(self) -> LabHost:
        return self.shop.lab.hosts["h1"]

    def expect_output(self, command: str, expected: str) -> None:
        printed = shell(self.client, NAME, command)
        expect(printed == expected, f"`{command}` prints {printed!r} instead of {expected!r}")

    def begin_rollout(self, value: str, files: dict[str, str]) -> str:
        """Returns a commit whose rollout goes on until `interrupt`."""
        commit = self.repository.commit(value, compose(waiting(value)) | files)
        eventually(lambda: self.expect_output(PRINT_VARIABLE, value))
        return commit

    def interrupt(self, commit: str) -> str:
        """Lets a second attempt finish the commit, and returns what `git ls` then says."""
        poller = self.shop.lab.hosts[followed(self.client, NAME)["node"]]
        if poller not in self.killed:
            self.shop.traffic.stop(poller)
            self.killed.append(poller)
        poller.kill_agent()
        poller.start_agent()
        eventually(lambda: shell(self.client, NAME, 'touch "/data/$VALUE"'))
        wait_for(self.client, commit, "deployed", NAME)
        expect("interrupted" in self.client.wharfie("git", "logs", NAME), "the first attempt has finished")
        return json.dumps(followed(self.client, NAME))

    def sync(self, subject: str, files: dict[str, str]) -> None:
        self.repository.commit(subject, files)
        self.client.wharfie("git", "sync", NAME)


def check_readable_commit(notes: Notes) -> None:
    listed = notes.interrupt(notes.begin_rollout("new", {"motd": "first"}))
    expect("NOT_SET" in listed and UNREAD not in listed, f"the commit's warning is lost: {listed}")
    notes.client.wharfie("-p", NAME, "undo")
    notes.sync("Changes no stack", {"README.md": "Notes"})
    notes.expect_output(PRINT_VARIABLE, "old")
    notes.sync("Changes a mounted file", {"motd": "second"})
    notes.expect_output("cat /motd", "second")


def check_unreadable_commit(notes: Notes) -> None:
    commit = notes.begin_rollout("newer", {"motd": "third"})
    blob = notes.repository.git("rev-parse", "HEAD:motd")
    # The server still lists the branch, but cannot send its files.
    stored = notes.repository.directory / ".git/objects" / blob[:2] / blob[2:]
    hidden = stored.rename(notes.repository.directory / ".git/hidden")
    listed = notes.interrupt(commit)
    expect(UNREAD in listed, f"nothing says that the commit's files are unknown: {listed}")
    hidden.rename(stored)
    notes.sync("Changes a mounted file", {"motd": "fourth"})
    notes.expect_output("cat /motd", "fourth")
    expect(UNREAD not in json.dumps(followed(notes.client, NAME)), "the warning has outlasted its commit")


def poller_killed_in_a_rollout(shop: Shop) -> None:
    notes = Notes(shop, Repository(shop.lab, shop.lab.directory / NAME))
    notes.repository.commit("Old", compose({"environment": {"VALUE": "old"}, "volumes": ["data:/data"]}))
    notes.client.wharfie("git", "add", NAME, notes.repository.serve(PORT), "--every", "5s")
    with shop.outage("the cluster's names do not resolve on a host without its agent", answer=NO_DATABASE):
        check_readable_commit(notes)
        check_unreadable_commit(notes)
        notes.client.wharfie("git", "rm", NAME)
        notes.client.wharfie("-p", NAME, "down", "--volumes", "--timeout", "0")
    for host in notes.killed:
        shop.traffic.start(host)
