"""Runs steps on the shop, and prints what its customers saw in each."""

import argparse
import contextlib
import logging
import os
import shlex
import signal
import time
import traceback

from tests.lab import Failure, Lab, name_of, run
from tests.lab.namespaces import SIGNALS, UNIT_ENVIRONMENT
from tests.shop.shop import Shop
from tests.shop.steps import NEEDS, Step

ROW = "{:<27} {:>8} {:>6} {:>5} {:>7}  {}"
LOG_LINES = 25


def print_row(*cells: object) -> None:
    print(ROW.format(*cells).rstrip(), flush=True)


def run_step(shop: Shop, step: Step) -> None:
    began = time.monotonic()
    step(shop)
    tally = shop.finish_step()
    reasons = "; ".join(dict.fromkeys(exemption.reason for exemption in tally.may_fail + tally.may_lose))
    counts = len(tally.requests), len(tally.failed), len(tally.lost)
    print_row(name_of(step), *counts, round(time.monotonic() - began), reasons)
    tally.check()


def print_evidence(shop: Shop) -> None:
    """Prints the cluster's own view, the last failed requests and the agents' logs."""
    for host in shop.hosts()[:1]:
        logs = ["logs", "--timestamps", "--tail", "5"], ["job", "logs", "web-before-rollout"]
        for arguments in (["status"], ["ps", "--all"], ["history"], *logs):
            with contextlib.suppress(Failure):
                output = run(["timeout", "30", *host.wharfie_command(*arguments)], code=None, cwd=shop.lab.project)
                print(f"\n== wharfie {' '.join(arguments)}, on {host.name}\n{output}")
    print("\n== the last failed requests", *[r for r in shop.traffic.requests if r.failed][-10:], sep="\n")
    for host in shop.lab.hosts.values():
        if host.log.exists():
            print(f"\n== the agent of {host.name}", *host.log.read_text().splitlines()[-LOG_LINES:], sep="\n")


def with_needs(steps: list[Step], all_steps: list[Step]) -> list[Step]:
    """Adds the first step, which deploys the shop, and the others that these need."""
    wanted = {all_steps[0], *steps}
    for step in reversed(all_steps):
        if step in wanted and step in NEEDS:
            wanted.add(NEEDS[step])
    return [step for step in all_steps if step in wanted]


def run_in_new_lab(steps: list[Step], options: argparse.Namespace) -> Step | None:
    """Returns the step that has failed. What it has left is no ground for another one."""
    lab, step = Lab(), steps[0]
    try:
        shop = Shop(lab)
        try:
            lab.create(options.engine, 4)
            shop.spare = lab.hosts.pop("h4")
            shop.spare.power_off()
            if sops := os.environ.get("WHARFIE_SOPS"):
                for host in lab.hosts.values():
                    host.agent_variables = (f"{UNIT_ENVIRONMENT[0]}:{os.path.dirname(sops)}",)
            lab.start_agents()
            for step in steps:
                run_step(shop, step)
        except Exception as error:
            print_evidence(shop)
            print(f"\n{name_of(step)}: failed: {error if isinstance(error, Failure) else traceback.format_exc()}\n")
            if options.hold:
                print(f"The lab is in {lab.directory}. Ctrl-C removes it. To run a command on a node:")
                print(*(shlex.join(host.wharfie_command("status")) for host in shop.hosts()), sep="\n", flush=True)
                signal.pause()
            return step
    finally:
        lab.remove()
    return None


def main(all_steps: list[Step], description: str) -> int:
    """After a failure, the remaining steps run on a new shop."""
    names = [name_of(step) for step in all_steps]
    parser = argparse.ArgumentParser(description=description, epilog=f"The steps: {', '.join(names)}.")
    parser.add_argument("steps", nargs="*", metavar="STEP", help="run only these steps, and those that they need")
    parser.add_argument("--engine", action="append", default=[], help="as in `wharfie-lab up`; repeat it for each host")
    parser.add_argument("--hold", action="store_true", help="after a failure, keep the lab until Ctrl-C")
    parser.add_argument("--verbose", action="store_true", help="print commands, waits and failed requests")
    options = parser.parse_args()
    if unknown := set(options.steps) - set(names):
        parser.error(f"no such step: {', '.join(unknown)}; --help lists them")
    logging.basicConfig(format="%(asctime)s %(message)s", level="INFO" if options.verbose else "WARNING")
    for number in SIGNALS:
        signal.signal(number, signal.default_int_handler)

    print_row("step", "requests", "failed", "lost", "seconds", "why requests may fail or orders be lost")
    remaining = [step for step in all_steps if name_of(step) in (options.steps or names)]
    failed: list[Step] = []
    try:
        while remaining and (step := run_in_new_lab(with_needs(remaining, all_steps), options)):
            later = [other for other in remaining if all_steps.index(other) > all_steps.index(step)]
            remaining = [other for other in later if step not in with_needs([other], all_steps)]
            failed += [step, *(other for other in later if other not in remaining)]
    except KeyboardInterrupt:
        return 130
    if failed:
        print(f"failed, or need a step that has failed: {', '.join(map(name_of, failed))}")
    return 1 if failed else 0
