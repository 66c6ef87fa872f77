"""The node that polls a new repository may be asked for it before its disk has it."""

from tests.delivery.pushes import followed
from tests.lab import Failure, expect
from tests.lab.repository import Repository
from tests.shop.shop import Shop

PORT = 9421
# The poller depends on the name and on the ids of the nodes.
NAMES = [f"empty-{number}" for number in range(20)]


def add_beside_slow_disks(shop: Shop) -> None:
    client, second, third = shop.lab.hosts.values()
    repository = Repository(shop.lab, shop.lab.directory / "empty")
    repository.commit("Empty", {"compose.yaml": "services: {}"})
    url = repository.serve(PORT)
    for name in NAMES:
        with second.slow_disk(), third.slow_disk():
            printed = client.wharfie("git", "add", name, url)
        expect(f"Stack {name} runs commit" in printed, f"`git add` has not deployed the commit: {printed}")
        poller = followed(client, name)["node"]
        client.wharfie("git", "rm", name)
        client.wharfie("-p", name, "down")
        if poller != client.name:
            return
    raise Failure(f"{client.name} polls all repositories")
