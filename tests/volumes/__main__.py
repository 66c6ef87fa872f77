"""Tries snapshots, standby copies and backups with real databases and faults. Run it as `make test-volumes`."""

import argparse
import functools
import os
import sys
from collections.abc import Callable
from pathlib import Path

from tests.lab import LabHost, expect, name_of, run_scenarios
from tests.lab.released import released_program
from tests.volumes.consistency import WORKLOADS, check_workload
from tests.volumes.copies import COPIES, data_of_the_release
from tests.volumes.faults import FAULTS
from tests.volumes.hosts import cluster
from tests.volumes.repositories import REPOSITORIES
from tests.volumes.verification import DATABASES, VERIFICATIONS, verify_database

NEW_RESTIC = "-with-new-restic"


def use_new_restic(host: LabHost) -> None:
    program = Path(os.environ.get("WHARFIE_RESTIC", "target/peers/bin/restic")).absolute()
    expect(program.exists(), f"{program} is missing: `scripts/peers restic` installs it")
    host.agent_variables = (f"PATH={program.resolve().parent}:/usr/sbin:/usr/bin",)


def use_release(host: LabHost) -> None:
    host.program = released_program(host.lab.directory)


def on_first_host(check: Callable[..., None], name: str, hosts: list[LabHost], **options: object) -> None:
    check(hosts[0], name, **options)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("steps", nargs="*", metavar="STEP", help="run only these steps")
    parser.add_argument("--list", action="store_true", help="print the steps")
    parser.add_argument("--snapshots", type=int, default=250, help="number of snapshots of each database")
    parser.add_argument("--file-system", choices=["ext4", "xfs", "btrfs"], default="", help="use one on a loop device")
    options = parser.parse_args()
    steps: dict[str, Callable[[list[LabHost]], None]] = {
        name_of(step): step for step in (*FAULTS, *COPIES, *REPOSITORIES, *VERIFICATIONS)
    }
    steps |= {f"verify-{name}": functools.partial(on_first_host, verify_database, name) for name in DATABASES}
    steps |= {name + NEW_RESTIC: steps[name] for name in (*map(name_of, REPOSITORIES), "verify-sqlite")}
    for name in WORKLOADS:
        steps[name] = functools.partial(on_first_host, check_workload, name, count=options.snapshots)
        steps[f"{name}-on-btrfs"] = functools.partial(steps[name], count=max(1, options.snapshots // 5), btrfs="1g")
    if options.list:
        print(*steps, sep="\n")
        return 0
    if unknown := set(options.steps) - set(steps):
        parser.error(f"no such step: {', '.join(unknown)}; --list prints them")

    def run_step(name: str) -> None:
        def prepare(host: LabHost) -> None:
            if name.endswith(NEW_RESTIC):
                use_new_restic(host)
            if steps[name] is data_of_the_release:
                use_release(host)

        with cluster(options.file_system, prepare) as hosts:
            steps[name](hosts)

    return run_scenarios(options.steps or list(steps), run_step)


if __name__ == "__main__":
    sys.exit(main())
