"""Steps that stop the Engine and reboot the servers."""

import time
from functools import partial

from tests.lab.stock import run
from tests.stock.checks import check_contains, check_equal, note, wait_until
from tests.stock.machines import REPOSITORY, SOURCES, Bed
from tests.stock.steps_app import check_orders, check_password, check_web, fetch
from tests.stock.steps_cluster import boot_id, wait_for_boot, wait_until_well
from tests.stock.steps_network import check_traffic

# Longer than the agent's `resync`, and than its pauses between attempts to connect.
STOPPED_DURATION_S = 40
KIOSK_PORT = 8090


def docker_stop(bed: Bed) -> None:
    """`systemctl stop docker` lasts, although a connection to the Engine's socket would start it."""
    vm = bed.vm2
    vm.sh("systemctl stop docker; systemctl is-active docker.socket")
    try:
        time.sleep(STOPPED_DURATION_S)
        check_equal("the state of docker.service", vm.sh("systemctl is-active docker", code=None), "inactive")
        wait_until(lambda: check_contains(bed.wharfie("status"), "problem", "Engine", vm.name))
        note(bed.wharfie("status"))
        check_equal("its state after `status`", vm.sh("systemctl is-active docker", code=None), "inactive")
    finally:
        vm.sh("systemctl start docker")
    wait_until(partial(check_web, bed))
    wait_until_well(bed)


def wait_for_dom0(bed: Bed) -> None:
    state = "docker inspect --format '{{.State.Status}} {{.State.ExitCode}}' wharfie-dom0"
    for vm in bed.vms:
        wait_until(partial(fetch, bed, vm, KIOSK_PORT))
    wait_until(lambda: check_equal("dom0", bed.vm2.sh(state), "exited 0"))


def dom0(bed: Bed) -> None:
    """dom0 starts a stack. The stack is then taken down, so that only dom0 can bring it back."""
    archive = bed.home / "wharfie.tar"
    run(["env", f"WHARFIE={bed.home}/bin/wharfie", REPOSITORY / "scripts/image", archive])
    bed.vm2.pipe(["cat", archive], "docker load")
    bed.vm2.pipe(["tar", "-cC", SOURCES / "dom0", "."], "docker build -t dom0 -")
    bed.vm2.sh("wharfie install --dom0; wharfie reload")
    wait_for_dom0(bed)
    bed.vm2.sh("wharfie -p kiosk down")
    check_equal("the stack's containers", [vm.container("kiosk", "page") for vm in bed.vms], ["", ""])


def reboot(bed: Bed) -> None:
    """Both servers reboot. dom0 runs again, and the application returns with its data and its secret."""
    boots = {vm: boot_id(vm) for vm in bed.vms}
    for vm in bed.vms:
        vm.sh("systemctl reboot", code=None)
        vm.disconnect()
    for vm, previous in boots.items():
        wait_for_boot(vm, previous)
    wait_for_dom0(bed)
    wait_until(partial(check_traffic, bed))
    check_orders(bed)
    check_password(bed, "first")
    wait_until_well(bed)
