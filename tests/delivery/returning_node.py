"""A poll decides nothing just after a node has come back. `git sync` must not take that for "up to date"."""

import json
import os
import re
import signal
from concurrent.futures import ThreadPoolExecutor

from tests.delivery.home_lab import PRINT_VARIABLE, SERVICE, shell
from tests.lab import Lab, LabHost, eventually, expect, run
from tests.lab.repository import Repository
from tests.shop.shop import NO_DATABASE, Shop

PORT = 9419


def sockets(lab: Lab, state: str) -> str:
    found = run(lab.command("exec", "c1", "--", "ss", "-Htnp", "state", state, f"sport = {PORT}"))
    expect(found, f"no socket of the git server is {state}")
    return found


def sees_up(witness: LabHost, host: LabHost) -> bool:
    states = {node["name"]: node["state"] for node in json.loads(witness.ask_agent("/v1/nodes"))}
    return states[host.name] == "up"


def bring_back_a_node(lab: Lab, client: LabHost) -> None:
    """Waits for a poll, and lets a node that has no part in it fall silent for a moment."""
    connections = eventually(lambda: sockets(lab, "established"))
    poller = next(host for host in lab.hosts.values() if f"{host.address}:" in connections)
    other = next(host for host in lab.hosts.values() if host not in (client, poller))
    with other.frozen_agent():
        eventually(lambda: expect(not sees_up(poller, other), f"{other.name} is up"), pause=0.1)
    eventually(lambda: expect(sees_up(poller, other), f"{other.name} is not back"), pause=0.1)


def check_sync(lab: Lab) -> None:
    client, repository = lab.hosts["h1"], Repository(lab, lab.directory / "folders")
    (repository.directory / "wiki").mkdir()

    def commit(value: str) -> None:
        app = SERVICE | {"environment": {"VALUE": value}}
        repository.commit(value, {"wiki/compose.yaml": json.dumps({"services": {"app": app}})})

    commit("old")
    client.wharfie("git", "add", "folders", repository.serve(PORT), "--folders", "--every", "24h")
    commit("new")
    server = int(re.findall(r"pid=(\d+)", sockets(lab, "listening"))[0])
    with ThreadPoolExecutor(1) as pool:
        os.kill(server, signal.SIGSTOP)
        try:
            sync = pool.submit(client.wharfie, "git", "sync", "folders")
            bring_back_a_node(lab, client)
        finally:
            os.kill(server, signal.SIGCONT)
    output, value = sync.result(), shell(client, "wiki", PRINT_VARIABLE)
    expect(value == "new", f"the {value} commit runs after `git sync` has said: {output}")
    for command, cause in [(("logs", "folders"), "a stack for each folder"), (("sync", "blog"), "A new folder")]:
        refusal = client.wharfie("git", *command, code=1)
        expect(cause in refusal, f"{command} does not say {cause!r}: {refusal}")
    client.wharfie("git", "rm", "folders")
    client.wharfie("-p", "wiki", "down")


def node_returns_during_sync(shop: Shop) -> None:
    with shop.outage("the cluster's names do not resolve on a host without its agent", answer=NO_DATABASE):
        check_sync(shop.lab)
