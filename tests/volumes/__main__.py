"""Tries snapshots, standby copies and backups with real databases and faults. Run it as `make test-volumes`."""

import argparse
import sys

from tests.lab import name_of, run_scenarios
from tests.volumes.consistency import WORKLOADS, check_workload
from tests.volumes.faults import FAULTS
from tests.volumes.hosts import cluster


def main() -> int:
    faults = {name_of(fault): fault for fault in FAULTS}
    names = [*faults, *WORKLOADS]
    parser = argparse.ArgumentParser(description=__doc__, epilog=f"The steps: {', '.join(names)}.")
    parser.add_argument("steps", nargs="*", metavar="STEP", help="run only these steps")
    parser.add_argument("--snapshots", type=int, default=250, help="number of snapshots of each database")
    parser.add_argument("--file-system", choices=["ext4", "xfs", "btrfs"], default="", help="use one on a loop device")
    options = parser.parse_args()
    if unknown := set(options.steps) - set(names):
        parser.error(f"no such step: {', '.join(unknown)}; --help lists them")

    def run_step(name: str) -> None:
        with cluster(options.file_system) as hosts:
            if name in faults:
                faults[name](hosts)
            else:
                check_workload(hosts[0], name, options.snapshots)

    return run_scenarios(options.steps or names, run_step)


if __name__ == "__main__":
    sys.exit(main())
