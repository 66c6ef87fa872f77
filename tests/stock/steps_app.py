"""Steps that run an application on the cluster and change it."""

import shutil
from dataclasses import dataclass
from functools import partial

from tests.lab import StockServer, expect
from tests.lab.stock import run
from tests.stock.checks import check_contains, check_equal, wait_until
from tests.stock.machines import LAPTOP_ADDRESS, SOURCES, Bed
from tests.stock.steps_cluster import wait_until_well

WHOAMI = "/cgi-bin/whoami"
WEB_PORT, DB_PORT, DB_HOST_PORT = 8080, 8081, 8082
VOLUME = "/var/lib/docker/volumes/shop_data/_data"

FILL_VOLUME = """
    rm -rf ./*
    echo 42 >orders
    install -d -o 999 -g 999 -m 2775 shared
    install -m 4755 orders setuid
    mknod -m 660 null c 1 3
    install orders capable
    setcap cap_net_bind_service=ep capable
"""
LIST_VOLUME = "stat -c '%n %F %a %u:%g %t,%T %Y' *; getcap capable; cat orders"


@dataclass(frozen=True)
class Answer:
    """What the program `whoami` prints."""

    container: str
    client: str
    version: str

    @staticmethod
    def parse(text: str) -> "Answer":
        words = text.split()
        expect(len(words) == 3, f"this is no answer of a task: {text!r}")
        return Answer(*words)


def fetch_in(vm: StockServer, container: str, host: str) -> Answer:
    """Asks a task from inside a container."""
    return Answer.parse(vm.in_container(container, f"wget -qO- http://{host}{WHOAMI}"))


def fetch(bed: Bed, vm: StockServer, port: int) -> Answer:
    """Asks a task from the laptop."""
    return Answer.parse(bed.curl(f"http://{vm.address}:{port}{WHOAMI}"))


def web_containers(bed: Bed) -> dict[StockServer, str]:
    containers = {vm: vm.container("shop", "web") for vm in bed.vms}
    expect(all(len(found.split()) == 1 for found in containers.values()), f"not one web on each server: {containers}")
    return containers


def find_db(bed: Bed) -> tuple[StockServer, str]:
    found = [(vm, container) for vm in bed.vms if (container := vm.container("shop", "db"))]
    check_equal("the number of db's containers", len(found), 1)
    return found[0]


def check_web(bed: Bed, version: str | None = None) -> None:
    """Each server's published port leads to the tasks on both, and they see the client's address."""
    containers = set(web_containers(bed).values())
    for vm in bed.vms:
        answers = {fetch(bed, vm, WEB_PORT) for _ in range(4)}
        check_equal(f"the tasks behind {vm.name}", {answer.container for answer in answers}, containers)
        check_equal("the client's address", {answer.client for answer in answers}, {LAPTOP_ADDRESS})
        if version:
            check_equal("the version", {answer.version for answer in answers}, {version})


def check_password(bed: Bed, expected: str) -> None:
    for vm, container in web_containers(bed).items():
        check_equal(f"the secret on {vm.name}", vm.in_container(container, "cat /run/secrets/password"), expected)


def base_image(bed: Bed) -> None:
    """vm1 gets an image with busybox's web server."""
    root = bed.home / "base"
    for folder in ("bin", "www/cgi-bin"):
        (root / folder).mkdir(parents=True, exist_ok=True)
    shutil.copy(SOURCES / "whoami", root / "www/cgi-bin")
    shutil.copy("/bin/busybox", root / "bin")
    run(["chroot", root, "/bin/busybox", "--install", "-s", "/bin"])
    command = 'CMD ["httpd", "-f", "-p", "0.0.0.0:80", "-h", "/www"]'
    bed.vm1.pipe(["tar", "-cC", root, "."], f"docker import --change '{command}' - stock/base")


def up(bed: Bed) -> None:
    """`up` on the laptop builds an image and starts tasks on both servers. Another one on vm2 changes nothing."""
    if "password" not in bed.wharfie("secret ls"):
        bed.wharfie("secret create password -", stdin="first")
    bed.wharfie("up -d --wait")
    containers = web_containers(bed)
    for vm, container in containers.items():
        profile = vm.in_container(container, "cat /proc/1/attr/current")
        check_equal("the AppArmor profile", profile, "docker-default (enforce)")
    wait_until_well(bed)

    # The same image has another id in vm2's store.
    bed.vm2.pipe(["tar", "-cC", bed.home, "app"], "tar -x && cd app && wharfie up -d")
    check_equal("the containers after an unchanged `up` on vm2", web_containers(bed), containers)


def names(bed: Bed) -> None:
    """Containers find services and tasks on the other server by name."""
    containers = web_containers(bed)
    _, db = find_db(bed)
    for vm, container in containers.items():
        other = containers[bed.other(vm)]
        for name, expected in [("db", db), ("1.db.shop.internal", db), (other, other), ("nearest.web", container)]:
            check_equal(f"{name} on {vm.name}", fetch_in(vm, container, name).container, expected)


def ports(bed: Bed) -> None:
    """Published ports answer the laptop, the servers themselves, and the task behind them."""
    check_web(bed)
    db_vm, db = find_db(bed)
    for vm in bed.vms:
        check_equal(f"the task behind {vm.name}", fetch(bed, vm, DB_PORT).container, db)
        for host in ("127.0.0.1", vm.address):
            answer = Answer.parse(vm.sh(f"curl -fsS -m 60 http://{host}:{DB_PORT}{WHOAMI}"))
            check_equal(f"the task behind {host} on {vm.name}", answer.container, db)
        check_equal(f"db's own port at {vm.name}", fetch_in(db_vm, db, f"{vm.address}:{DB_PORT}").container, db)
    check_equal("the task behind the host port", fetch(bed, db_vm, DB_HOST_PORT).container, db)


def check_ingress(bed: Bed) -> None:
    containers = set(web_containers(bed).values())
    authority = bed.home / "ca.pem"
    authority.write_text(bed.laptop("wharfie", "ingress", "ca") + "\n")
    for vm in bed.vms:
        for scheme, port in [("http", 80), ("https", 443)]:
            request = [
                "--cacert",
                authority,
                "--resolve",
                f"shop.lan:{port}:{vm.address}",
                f"{scheme}://shop.lan{WHOAMI}",
            ]
            answers = {Answer.parse(bed.curl(*request)).container for _ in range(8)}
            check_equal(f"the tasks behind {scheme} on {vm.name}", answers, containers)


def ingress(bed: Bed) -> None:
    """Each server's proxy routes HTTP and HTTPS to the tasks on both."""
    wait_until(partial(check_ingress, bed))


def secrets(bed: Bed) -> None:
    """A secret is in memory, and changes in running containers."""
    containers = web_containers(bed)
    for value in ("second", "first"):
        bed.wharfie("secret set password -", stdin=value)
        wait_until(partial(check_password, bed, value))
    check_equal("the containers after the change", web_containers(bed), containers)
    for vm, container in containers.items():
        check_equal("the file system", vm.in_container(container, "stat -f -c %T /run/secrets/password"), "tmpfs")


def check_orders(bed: Bed) -> None:
    for vm in bed.vms:
        check_equal("the file in the volume", bed.curl(f"http://{vm.address}:{DB_PORT}/data/orders"), "42")


def volume_move(bed: Bed) -> None:
    """A volume moves there and back, with special modes, a device and a file capability."""
    first, _ = find_db(bed)
    listing = first.sh(f"cd {VOLUME}\n{FILL_VOLUME}\n{LIST_VOLUME}")
    check_contains(listing, "shared directory 2775 999:999", "null character special file", "cap_net_bind_service=ep")
    for target in (bed.other(first), first):
        bed.wharfie(f"volume move shop_data {target.name}")
        check_equal(f"the volume on {target.name}", target.sh(f"cd {VOLUME}; {LIST_VOLUME}"), listing)
        bed.other(target).sh(f"test ! -e {VOLUME}")
        check_equal("db's server", find_db(bed)[0].name, target.name)
        wait_until(partial(check_orders, bed))


def rollback(bed: Bed) -> None:
    """A broken rebuild under the same name is rolled back, and `undo` restores the image before a good one."""
    version = bed.home / "app/version"
    try:
        version.write_text("broken\n")
        check_contains(bed.wharfie("up -d --build", code=1), "rolled back")
        wait_until(partial(check_web, bed, "1"))
        bed.wharfie("ack --all")

        version.write_text("2\n")
        bed.wharfie("up -d --build")
        wait_until(partial(check_web, bed, "2"))

        bed.wharfie("undo")
        wait_until(partial(check_web, bed, "1"))
    finally:
        version.write_text("1\n")
    wait_until_well(bed)
