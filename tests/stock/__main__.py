"""Runs Wharfie on two stock Debian 13 servers in QEMU, as root. `make test-stock` calls this.

WHARFIE_BIN names the folder with `wharfie` and `wharfie-lab`. Without `boot` among the steps, they run on the servers
that an earlier run has kept. Each step expects what the steps before it have left.
"""

import argparse
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable

from tests.lab import Failure
from tests.lab.stock import run
from tests.stock import steps_app as app
from tests.stock import steps_cluster as cluster
from tests.stock import steps_network as network
from tests.stock import steps_systemd as systemd
from tests.stock import steps_volumes as volumes
from tests.stock.checks import note
from tests.stock.machines import SOURCES, SPARE_HOST, Bed

SCENARIO: list[Callable[[Bed], None]] = [
    cluster.boot,
    cluster.facts,
    cluster.node_add,
    app.base_image,
    network.start_pings,
    network.wireguard,
    app.up,
    app.names,
    app.ports,
    app.ingress,
    app.secrets,
    cluster.doctor,
    network.key_rotation,
    network.agent_restarts,
    network.join,
    network.networkd_restart,
    app.volume_move,
    volumes.failover,
    app.rollback,
    network.count_pings,
    network.ufw_reload,
    network.blocked_path,
    network.nat,
    cluster.closed_port,
    systemd.docker_stop,
    systemd.dom0,
    systemd.reboot,
    volumes.btrfs,
]
STEPS = {step.__name__.replace("_", "-"): step for step in SCENARIO}
LOG_LINES = 60


def parse_arguments() -> argparse.Namespace:
    steps = "".join(f"\n  {name:17} {step.__doc__}" for name, step in STEPS.items())
    parser = argparse.ArgumentParser(
        description=__doc__, epilog=f"steps:{steps}", formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("steps", nargs="*", metavar="STEP", default=list(STEPS), help="the steps to run [default: all]")
    parser.add_argument("--keep", action="store_true", help="leave the servers running at the end")
    parser.add_argument("--keep-going", action="store_true", help="run the next step after one has failed")
    parser.add_argument("--down", action="store_true", help="only remove the servers that were kept")
    arguments = parser.parse_args()
    if unknown := [name for name in arguments.steps if name not in STEPS]:
        parser.error(f"there is no step {unknown[0]}: --help lists them")
    if os.geteuid() != 0:
        parser.error("run this as root: it creates network namespaces")
    return arguments


def print_logs(bed: Bed) -> None:
    units = "--unit wharfie --unit wharfie-boot"
    for vm in bed.vms:
        try:
            log = vm.sh(
                f"journalctl --no-pager --no-hostname --lines {LOG_LINES} {units}; systemctl --failed --no-legend"
            )
            print(f"-- journal of {vm.name}\n{log}")
        except (Failure, OSError):
            print(f"-- {vm.name} does not answer; its console:")
            print(run(["tail", "-n", LOG_LINES, vm.console], code=None))
    if (spare_log := bed.home / SPARE_HOST / "log").exists():
        print(f"-- log of {SPARE_HOST}\n{run(['tail', '-n', LOG_LINES, spare_log])}")


def run_steps(bed: Bed, names: list[str], *, keep_going: bool) -> bool:
    """Returns whether all steps passed. Prints their times, even after an interruption."""
    results: list[tuple[float, str]] = []
    passed = True
    began = time.monotonic()
    try:
        for name in names:
            print(f"== {time.strftime('%T', time.gmtime())} {name}: {STEPS[name].__doc__}", flush=True)
            step_began = time.monotonic()
            try:
                STEPS[name](bed)
            except Failure as error:
                results.append((time.monotonic() - step_began, f"{name} FAILED"))
                passed = False
                print_logs(bed)
                print(f"-- failed: {name}")
                note(str(error))
                if not keep_going:
                    break
            else:
                results.append((time.monotonic() - step_began, name))
    finally:
        print("\ntime by step")
        for seconds, name in [*results, (time.monotonic() - began, "all")]:
            print(f"  {int(seconds // 60):3}:{int(seconds % 60):02}  {name}")
    return passed


def main() -> int:
    arguments = parse_arguments()
    fresh = "boot" in arguments.steps
    if fresh or arguments.down:
        for bed in Bed.existing():
            bed.remove()
    if arguments.down:
        return 0
    if fresh:
        # The first build shows its progress, has no deadline, and does not count as a step.
        if subprocess.run([SOURCES / "build-image"], stdout=subprocess.DEVNULL, check=False).returncode != 0:
            return 1
        bed = Bed.create()
    elif kept := Bed.existing():
        bed = kept[0]
    else:
        raise Failure("no servers were kept: run the steps from `boot` on, with --keep")

    try:
        return 0 if run_steps(bed, arguments.steps, keep_going=arguments.keep_going) else 1
    finally:
        # A second Ctrl-C must not cut the clean-up short.
        signal.signal(signal.SIGINT, signal.SIG_IGN)
        if arguments.keep or not fresh:
            print(f"The servers still run. `{bed.home}/laptop ssh vm1` logs in, and --down removes them.")
        else:
            bed.remove()


if __name__ == "__main__":
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    try:
        sys.exit(main())
    except Failure as failure:
        sys.exit(f"error: {failure}")
    except KeyboardInterrupt:
        sys.exit(130)
