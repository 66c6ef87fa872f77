"""Mixes commands and faults at random on three hosts, and checks the results against the Engines and a client.

Run it as `make test-chaos`. A seed decides the steps, but not the timing of the hosts.
"""

import argparse
import contextlib
import itertools
import logging
import shutil
import signal
import sys
import time
import traceback
from collections.abc import Iterable
from functools import partial
from pathlib import Path

from tests.chaos import oracle
from tests.chaos.cluster import Cluster
from tests.chaos.driver import Driver
from tests.chaos.shrink import shrink
from tests.chaos.steps import Step, generate, parse
from tests.lab import Failure, run

ROW = "  {:<52} {:>6} {:>8} {:>6} {:>5} {:>7}"


def written(steps: Iterable[Step]) -> str:
    return " ".join(map(str, steps))


def keep_evidence(cluster: Cluster, directory: Path) -> None:
    directory.mkdir(parents=True, exist_ok=True)
    (directory / "requests.txt").write_text("".join(f"{request}\n" for request in list(cluster.traffic.requests)))
    for host in cluster.lab.hosts.values():
        with contextlib.suppress(Failure, OSError), (directory / f"{host.name}.txt").open("w") as file:
            shutil.copy(host.log, directory / f"{host.name}.log")
            for arguments in (["status"], ["history", "front"], ["volume", "ls"], ["git", "ls"]):
                print(run(["timeout", "30", *host.wharfie_command(*arguments)], code=None), file=file)
            print(*oracle.tasks_on(host), sep="\n", file=file)
    print(f"  The logs are in {directory}.")


def failing_steps(steps: Iterable[Step], evidence: Path, *, is_on_btrfs: bool, hold: bool = False) -> list[Step] | None:
    """Performs steps on a new cluster. After a failure, returns those that it has begun."""
    cluster, begun = Cluster(is_on_btrfs=is_on_btrfs), []
    try:
        cluster.start()
        driver = Driver(cluster)
        print(ROW.format("step", "codes", "requests", "failed", "lost", "seconds"), flush=True)
        for step in steps:
            begun.append(step)
            began = time.monotonic()
            report = driver.perform(step)
            codes = ",".join("-" if code is None else str(code) for code in report.codes)
            took = round(time.monotonic() - began)
            print(ROW.format(str(step), codes, report.requests, report.failed, report.lost, took), flush=True)
        driver.finish()
    except Exception as error:
        failure = error if isinstance(error, Failure) else traceback.format_exc()
        print(f"  failed {f'in {begun[-1]}' if begun else 'before the first step'}: {failure}", flush=True)
        keep_evidence(cluster, evidence)
        if hold:
            print(f"  The lab is in {cluster.lab.directory}. Ctrl-C removes it.", flush=True)
            signal.pause()
        return begun
    finally:
        cluster.lab.remove()
    return None


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("steps", nargs="*", metavar="STEP", help="perform these, as a failure has printed them")
    parser.add_argument("--seed", type=int, default=1, help="the first seed [default: 1]")
    parser.add_argument("--seeds", type=int, default=4, help="number of seeds, each on a new cluster [default: 4]")
    parser.add_argument("--seconds", type=int, default=900, help="begin no step of a seed after this [default: 900]")
    parser.add_argument("--btrfs", action="store_true", help="keep the database on btrfs, as even seeds do")
    parser.add_argument("--shrink", action="store_true", help="cut the steps of a failure down to a few")
    parser.add_argument("--logs", type=Path, default=Path("target/chaos"), help="where the logs of failures are kept")
    parser.add_argument("--hold", action="store_true", help="after a failure, keep the lab until Ctrl-C")
    parser.add_argument("--verbose", action="store_true", help="print commands with their output, and waits")
    options = parser.parse_args()
    try:
        options.steps = [parse(step) for step in options.steps]
    except ValueError as error:
        parser.error(str(error))
    return options


def main() -> int:
    options = parse_arguments()
    logging.basicConfig(format="%(asctime)s %(message)s", level="INFO" if options.verbose else "WARNING")
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)

    def steps_of(seed: int) -> Iterable[Step]:
        end = time.monotonic() + options.seconds
        yield from itertools.takewhile(lambda _: time.monotonic() < end, generate(seed))

    def still_fails(steps: list[Step], *, is_on_btrfs: bool) -> bool:
        print(f"trying {written(steps)}", flush=True)
        return bool(failing_steps(steps, options.logs / "shrunk", is_on_btrfs=is_on_btrfs))

    seeds = range(options.seed, options.seed + options.seeds)
    runs = {"steps": options.steps} if options.steps else {f"seed-{seed}": steps_of(seed) for seed in seeds}
    on_btrfs = {f"seed-{seed}" for seed in seeds if seed % 2 == 0}
    failed = []
    for name, steps in runs.items():
        print(name, flush=True)
        is_on_btrfs = options.btrfs or name in on_btrfs
        found = failing_steps(steps, options.logs / name, is_on_btrfs=is_on_btrfs, hold=options.hold)
        if found is not None:
            failed.append(name)
        if found:
            found = shrink(found, partial(still_fails, is_on_btrfs=is_on_btrfs)) if options.shrink else found
            flag = "--btrfs " if is_on_btrfs else ""
            print(f'  To repeat it: make test-chaos CHAOS="{flag}{written(found)}"', flush=True)
    print(f"{len(runs) - len(failed)} passed, {len(failed)} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(130)
