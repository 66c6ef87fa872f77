"""Steps that make a cluster of two stock servers, and ask it how it is."""

import contextlib
import json
import shutil
from collections.abc import Iterator
from pathlib import Path

from tests.lab import StockServer, expect
from tests.lab.stock import COMMAND_TIMEOUT_S, run
from tests.stock.checks import check_contains, check_equal, note, wait_until
from tests.stock.machines import SOURCES, SPARE_HOST, Bed

# An emulated server that starts a container may not answer for longer than the default of 3 s.
SETTINGS = 'cluster-failure-timeout = "30s"\n'
SETTINGS_FILE = "/etc/wharfie/wharfie.toml"


def wait_for_boot(vm: StockServer, previous_boot: str = "") -> None:
    def logged_in() -> None:
        expect(boot_id(vm) != previous_boot, f"{vm.name} has not rebooted")

    wait_until(logged_in, COMMAND_TIMEOUT_S)
    state = vm.sh("systemctl is-system-running --wait || systemctl --failed --no-legend")
    check_equal(f"the state of {vm.name}", state, "running")


def boot_id(vm: StockServer) -> str:
    return vm.sh("cat /proc/sys/kernel/random/boot_id")


def wait_until_well(bed: Bed, nodes: int = 2) -> None:
    wait_until(lambda: check_contains(bed.wharfie("status"), "All is well", f"{nodes} up of {nodes} nodes"))


def boot(bed: Bed) -> None:
    """Two servers boot."""
    image = Path(run([SOURCES / "build-image"]))
    bed.set_up_laptop(image)
    for vm in bed.vms:
        vm.start(image, lan=f"{bed.name}-lan")
    for vm in bed.vms:
        wait_for_boot(vm)


def facts(bed: Bed) -> None:
    """They are what this test claims to cover."""
    for vm, engine, store in [(bed.vm1, "28.", "overlayfs"), (bed.vm2, "26.", "overlay2")]:
        check_contains(vm.sh("cat /etc/os-release"), "Debian GNU/Linux 13")
        check_contains(vm.sh("cat /proc/version"), "Debian 6.12.")
        vm.sh("for unit in systemd-networkd systemd-resolved apparmor ufw; do systemctl is-active $unit; done")
        check_contains(vm.sh("cat /etc/resolv.conf"), "nameserver 127.0.0.53")

        firewall = vm.sh("ufw status verbose")
        check_contains(firewall, "Status: active", "deny (incoming)", "deny (routed)")
        check_equal(
            "ufw's open ports", {line.split()[0] for line in firewall.splitlines() if "ALLOW" in line}, {"22/tcp"}
        )

        info = json.loads(vm.sh("docker info --format json"))
        expect(info["ServerVersion"].startswith(engine), f"{vm.name} has Engine {info['ServerVersion']}, not {engine}x")
        check_equal("the storage driver", info["Driver"], store)
        check_equal("the cgroups", (info["CgroupVersion"], info["CgroupDriver"]), ("2", "systemd"))
        check_contains(" ".join(info["SecurityOptions"]), "name=apparmor")
        note(f"{vm.name}: Linux {info['KernelVersion']}, Engine {info['ServerVersion']}, {store}")


def node_add(bed: Bed) -> None:
    """`node add` installs Wharfie over SSH, opens the firewalls, and joins the servers."""
    for vm in bed.vms:
        vm.sh(f"mkdir -p /etc/wharfie; cat >{SETTINGS_FILE}", stdin=SETTINGS)
    added = bed.wharfie("node add --open-firewall root@vm1 root@vm2")
    note(added)
    check_contains(added, "The cluster has 2 nodes")
    for vm in bed.vms:
        vm.sh("systemctl is-enabled wharfie; systemctl is-active wharfie")
        check_contains(vm.sh("ufw status verbose"), "Status: active", "deny (incoming)")
    wait_until_well(bed)


@contextlib.contextmanager
def third_node(bed: Bed) -> Iterator[None]:
    """The lab's own host is a member meanwhile."""
    home = bed.home / SPARE_HOST
    # A new server has nothing of an earlier membership.
    shutil.rmtree(home, ignore_errors=True)
    bed.spare_host("sh", "-c", "docker ps -aq | xargs -r docker rm -f; docker network prune -f")
    agent = 'wharfie agent --engine "$DOCKER_HOST" >>~/log 2>&1 </dev/null & echo $! >~/pid'
    bed.spare_host("setsid", "sh", "-c", f'echo "$0" >"$WHARFIE_CONFIG"; {agent}', SETTINGS)
    try:
        wait_until(lambda: expect((home / "agent.sock").exists(), f"the agent of {SPARE_HOST} has no socket"))
        bed.spare_host("wharfie", "--socket", home / "agent.sock", "join", bed.laptop("wharfie", "token"))
        yield
        bed.wharfie(f"node drain {SPARE_HOST}")
        bed.wharfie(f"node rm {SPARE_HOST}")
    finally:
        # The proxy outlives its agent, in the same session.
        bed.spare_host("sh", "-c", "kill $(ps -o pid= --sid $(ps -o sid= $(cat ~/pid)))")
    wait_until_well(bed)


def objections(vm: StockServer) -> dict[str, dict[str, str]]:
    """The findings of `doctor` by their checks, apart from those that are true of these servers."""
    findings = json.loads(vm.sh("wharfie doctor --format json"))
    expected = ("container logs", "live restore", "time server")
    return {f["check"]: f for f in findings if f["verdict"] != "ok" and f["check"] not in expected}


def doctor(bed: Bed) -> None:
    """`doctor` and `status` find nothing wrong with servers that work."""
    for vm in bed.vms:
        check_equal(f"what doctor objects to on {vm.name}", objections(vm), {})
        check_contains(vm.sh("wharfie status"), "All is well")


def closed_port(bed: Bed) -> None:
    """`doctor` names a port that ufw blocks, and its fix works."""
    vm = bed.vm2
    vm.sh("ufw delete allow 443/tcp")
    firewall = objections(vm).get("firewall", {})
    check_contains(firewall.get("seen", ""), "ufw", "443/tcp")
    vm.sh(firewall["mend"])
    check_equal("what doctor objects to after its fix", objections(vm), {})
