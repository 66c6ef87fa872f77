"""Steps about copies of volumes. They need the kernel's freezer, its packet filter and btrfs."""

from collections.abc import Iterator
from contextlib import contextmanager

from tests.lab import StockServer, expect
from tests.lab.stock import init_pid
from tests.stock.checks import check_contains, check_equal, wait_until
from tests.stock.machines import SPARE_HOST, Bed
from tests.stock.steps_cluster import boot_id, third_node, wait_for_boot, wait_until_well

# Appends to one file and then to another. At no instant is the second one ahead, or the first one by more than a line.
COUNTER = f"""
services:
  db:
    image: stock/base
    init: true
    restart: always
    command: [sh, -c, "while :; do echo >>/data/first; usleep 50000; echo >>/data/second; done"]
    volumes: ["data:/data"]
    deploy: {{placement: {{constraints: [node.hostname != {SPARE_HOST}]}}}}
volumes:
  data: {{x-wharfie: {{standby: 1, every: 20s, failover: auto, freeze: 1m}}}}
"""
LARGE = """
services:
  db:
    image: stock/base
    init: true
    restart: always
    command: [sh, -c, "echo started >>/data/starts; sync; exec sleep 1000000"]
    volumes: ["data:/data"]
volumes:
  data: {x-wharfie: {standby: 1, every: 10s, freeze: 1m%s}}
"""
COPIES = "/var/lib/docker/wharfie-data"


def running_on(vm: StockServer) -> str:
    container = vm.container("counter", "db")
    expect(container, f"the counter does not run on {vm.name}")
    return container


@contextmanager
def hanging_agent(vm: StockServer) -> Iterator[None]:
    """systemd's watchdog would replace the agent after 90 s, and an emulated standby may take longer to start."""
    vm.sh("systemctl service-watchdogs no; systemctl kill --kill-whom=main --signal=STOP wharfie")
    try:
        yield
    finally:
        vm.sh("systemctl kill --kill-whom=main --signal=CONT wharfie; systemctl service-watchdogs yes")


def failover(bed: Bed) -> None:
    """A snapshot shows one instant. A container whose agent hangs is cut off, and its standby takes over."""
    with third_node(bed):
        bed.wharfie("-p counter -f - up -d", stdin=COUNTER)
        wait_until_well(bed, nodes=3)
        (primary,) = (vm for vm in bed.vms if vm.container("counter", "db"))
        standby, container = bed.other(primary), running_on(primary)
        snapshot = bed.laptop("wharfie", "volume", "snapshot", "counter_data")
        counts = primary.sh(f"cd {COPIES}/snapshots/{snapshot}/data/counter_data; wc -l <first; wc -l <second")
        first, second = map(int, counts.split())
        expect(second > 0 and first - second in (0, 1), f"the snapshot has {first} and {second} lines")

        in_network = f"nsenter --target {init_pid(container)} --net"
        ping = f"{in_network} ping -c 1 -W 10 {primary.address}"
        wait_until(lambda: check_contains(primary.sh(f"{in_network} nft list tables"), "wharfie_fence"))
        primary.sh(ping)
        with hanging_agent(primary):
            wait_until(lambda: running_on(standby))
            check_equal("the old container", running_on(primary), container)
            primary.sh(f"! {ping}")
        wait_until(lambda: check_contains(bed.wharfie("ack counter"), "counter_data"))
        wait_until_well(bed, nodes=3)
        check_equal("the container of the old primary", primary.container("counter", "db"), "")
        check_contains(bed.wharfie("volume snapshots counter_data"), "unreplicated")
        bed.wharfie("-p counter down -v")


def btrfs(bed: Bed) -> None:
    """A volume is migrated to btrfs. It keeps its data through restarts of the agent, the Engine and the server."""
    bed.wharfie("-p large -f - up -d", stdin=LARGE % "")
    wait_until_well(bed)
    (primary,) = (vm for vm in bed.vms if vm.container("large", "db"))

    def check(starts: int) -> None:
        container = primary.container("large", "db")
        expect(container, "the service does not run")
        check_contains(primary.in_container(container, "df -T /data"), "btrfs")
        expected = "\n".join(["started"] * starts)
        check_equal("the volume", primary.in_container(container, "cat /data/starts"), expected)
        check_equal("its copy", bed.other(primary).sh(f"cat {COPIES}/mirrors/*/data/large_data/starts"), expected)

    bed.wharfie("-p large -f - up -d", stdin=LARGE % ", btrfs: 256m")
    wait_until(lambda: check(starts=2))
    primary.sh("systemctl restart wharfie")
    wait_until(lambda: bed.wharfie("-p large restart"))
    wait_until(lambda: check(starts=3))
    primary.sh("systemctl restart docker")
    wait_until(lambda: check(starts=4))
    previous = boot_id(primary)
    primary.sh("systemctl reboot", code=None)
    primary.disconnect()
    wait_for_boot(primary, previous)
    wait_until(lambda: check(starts=5))
    wait_until_well(bed)
    bed.wharfie("-p large down -v")
    left = "ls /var/lib/docker/volumes-btrfs; losetup --list --noheadings"
    wait_until(lambda: check_equal("the images and loop devices", primary.sh(left), ""))
