"""Runs steps on the shop, and prints what its customers saw in each."""

import argparse
import contextlib
import logging
import os
import shlex
import signal
import time
from pathlib import Path

from lab import Failure, Lab, run
from shop import Shop
from steps import Step

ROW = "{:<27} {:>8} {:>6} {:>5} {:>7}  {}"
LOG_LINES = 25
SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


def name_of(step: Step) -> str:
    return step.__name__.replace("_", "-")


def print_row(*cells: object) -> None:
    print(ROW.format(*cells).rstrip(), flush=True)


def run_steps(shop: Shop, steps: list[Step]) -> None:
    print_row("step", "requests", "failed", "lost", "seconds", "why requests may fail or orders be lost")
    started = time.monotonic()
    for step in steps:
        began = time.monotonic()
        try:
            step(shop)
            tally = shop.finish_step()
            reasons = "; ".join(dict.fromkeys(exemption.reason for exemption in tally.may_fail + tally.may_lose))
            counts = len(tally.requests), len(tally.failed), len(tally.lost)
            print_row(name_of(step), *counts, round(time.monotonic() - began), reasons)
            tally.check()
        except Failure as failure:
            raise Failure(f"{name_of(step)}: {failure}") from None
    requests = shop.traffic.requests[: shop.tallied]
    failed = sum(request.failed for request in requests)
    print_row("all", len(requests), failed, len(shop.lost), round(time.monotonic() - started), "")


def print_evidence(shop: Shop) -> None:
    """Prints the cluster's own view, the last failed requests and the agents' logs."""
    for host in shop.hosts()[:1]:
        for arguments in (["status"], ["ps", "--all"], ["history"], ["logs", "--timestamps", "--tail", "5"]):
            with contextlib.suppress(Failure):
                output = run(["timeout", "30", *host.wharfie_command(*arguments)], code=None, cwd=shop.lab.project)
                print(f"\n== wharfie {' '.join(arguments)}, on {host.name}\n{output}")
    print("\n== the last failed requests", *[r for r in shop.traffic.requests if r.failed][-10:], sep="\n")
    for host in shop.lab.hosts.values():
        if host.log.exists():
            print(f"\n== the agent of {host.name}", *host.log.read_text().splitlines()[-LOG_LINES:], sep="\n")


def main(all_steps: list[Step], description: str) -> int:
    """The first step deploys the shop, and always runs."""
    names = [name_of(step) for step in all_steps]
    parser = argparse.ArgumentParser(description=description, epilog=f"The steps: {', '.join(names)}.")
    parser.add_argument("steps", nargs="*", metavar="STEP", help=f"run only these steps, after `{names[0]}`")
    parser.add_argument("--engine", action="append", default=[], help="as in `wharfie-lab up`; repeat it for each host")
    parser.add_argument("--hold", action="store_true", help="after a failure, keep the lab until Ctrl-C")
    parser.add_argument("--verbose", action="store_true", help="print commands, waits and failed requests")
    options = parser.parse_args()
    if unknown := set(options.steps) - set(names):
        parser.error(f"no such step: {', '.join(unknown)}; --help lists them")
    programs = Path(os.environ.get("WHARFIE_BIN", "")).resolve()
    if not all((programs / name).is_file() for name in ("wharfie", "wharfie-lab")):
        parser.error("set WHARFIE_BIN to the folder with wharfie and wharfie-lab, or run `make test-shop`")
    if os.geteuid() != 0:
        parser.error("the lab needs root")
    steps = [step for step in all_steps if name_of(step) in [names[0], *(options.steps or names)]]

    logging.basicConfig(format="%(asctime)s %(message)s", level="INFO" if options.verbose else "WARNING")
    for number in SIGNALS:
        signal.signal(number, signal.default_int_handler)
    lab = Lab(programs)
    try:
        shop = Shop(lab)
        try:
            lab.start(options.engine)
            run_steps(shop, steps)
        except Exception as error:
            print_evidence(shop)
            if options.hold:
                print(f"\n{error}\n\nThe lab is in {lab.directory}. Ctrl-C removes it. To run a command on a node:")
                print(*(shlex.join(host.wharfie_command("status")) for host in shop.hosts()), sep="\n", flush=True)
                signal.pause()
            raise
    except Failure as failure:
        print(f"\nfailed: {failure}")
        return 1
    except KeyboardInterrupt:
        return 130
    finally:
        for number in SIGNALS:
            signal.signal(number, signal.SIG_IGN)
        lab.remove()
    return 0
