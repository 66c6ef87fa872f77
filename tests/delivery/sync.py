"""What `git sync` does if the poller has just died, and if another user pauses the stack."""

from concurrent.futures import ThreadPoolExecutor

from tests.delivery.home_lab import PRINT_VARIABLE, shell
from tests.delivery.interrupted import compose, waiting
from tests.delivery.pushes import followed, wait_for
from tests.delivery.slow_disks import name_polled_elsewhere
from tests.lab import LabHost, eventually, expect
from tests.lab.checks import complete
from tests.lab.repository import Repository
from tests.shop.shop import NO_DATABASE, Shop

PORT = 9422
GOES_ON = "the pause does not stop it"


def check_lost_poller(client: LabHost, poller: LabHost, repository: Repository, name: str) -> None:
    commit = repository.commit("New", compose({"environment": {"VALUE": "new"}}))
    poller.kill_agent()
    try:
        printed = client.wharfie("git", "sync", name)
    finally:
        poller.start_agent()
    expect(f"runs commit {commit[:8]}" in printed, f"`git sync` has not deployed {commit}: {printed}")
    expect(shell(client, name, PRINT_VARIABLE) == "new", "the old commit runs")


def check_pause(client: LabHost, repository: Repository, name: str) -> None:
    commit = repository.commit("Newer", compose(waiting("newer")) | {"motd": "first"})
    with ThreadPoolExecutor(1) as pool:
        sync = pool.submit(client.wharfie, "git", "sync", name, code=1)
        eventually(lambda: expect(shell(client, name, PRINT_VARIABLE) == "newer", "the rollout has not begun"))
        paused = complete(client.wharfie_command("git", "pause", name)).stderr
    expect(GOES_ON in paused, f"`git pause` does not warn: {paused}")
    expect("is paused" in sync.result(), f"`git sync` does not name the pause: {sync.result()}")
    expect(GOES_ON in sync.result(), f"`git sync` does not warn: {sync.result()}")
    shell(client, name, "touch /data/newer")
    wait_for(client, commit, "deployed", name)


def sync_interrupted(shop: Shop) -> None:
    client, repository = shop.lab.hosts["h1"], Repository(shop.lab, shop.lab.directory / "synced")
    repository.commit("Empty", {"compose.yaml": "services: {}"})
    url = repository.serve(PORT)
    name = name_polled_elsewhere(client, url, "synced")
    client.wharfie("git", "add", name, url, "--every", "24h", "--on", client.name)
    poller = shop.lab.hosts[followed(client, name)["node"]]
    shop.traffic.stop(poller)
    with shop.outage("the cluster's names do not resolve on a host without its agent", answer=NO_DATABASE):
        check_lost_poller(client, poller, repository, name)
        check_pause(client, repository, name)
        client.wharfie("git", "rm", name)
        refusal = client.wharfie("git", "logs", name, code=1)
        expect("follows no repository" in refusal, f"`git logs` names another cause: {refusal}")
        client.wharfie("-p", name, "down", "--volumes", "--timeout", "0")
    shop.traffic.start(poller)
