"""Runs applications with real programs, and generated compose files, under docker compose and under Wharfie.

The answers must be the same. Run it as `make test-apps`.
"""

import argparse
import logging
import os
import shlex
import signal
import sys

from tests.apps.applications import APPLICATIONS
from tests.apps.comparison import compare_files
from tests.apps.generator import generate
from tests.apps.ways import WAYS, run_way
from tests.lab import Lab, programs, run_scenarios
from tests.lab.namespaces import SIGNALS

GENERATED = "generated"
PARTS = {name: way.__doc__ for name, (way, _) in WAYS.items()} | {GENERATED: "random files, in a cluster of three"}


def parse_options() -> argparse.Namespace:
    parts = "\n".join(f"  {name:<10} {description}" for name, description in PARTS.items())
    epilog = f"parts:\n{parts}\n\nWithout `compose`, the applications must give the answers of its last run."
    parser = argparse.ArgumentParser(description=__doc__, epilog=epilog, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("parts", nargs="*", metavar="PART", help="run only these parts")
    parser.add_argument("--app", action="append", choices=APPLICATIONS, help="run only this application; may repeat")
    parser.add_argument("--seed", type=int, default=1, help="the seed of the first generated file (default: 1)")
    parser.add_argument("--seeds", type=int, default=200, help="the number of generated files (default: 200)")
    parser.add_argument("--print", action="store_true", help="print the file of --seed, and run nothing")
    parser.add_argument("--engine", action="append", default=[], help="as in `wharfie-lab up`")
    parser.add_argument("--hold", action="store_true", help="after a failure, keep the lab until Ctrl-C")
    parser.add_argument("--verbose", action="store_true", help="print commands, waits and answers")
    options = parser.parse_args()
    if unknown := set(options.parts) - set(PARTS):
        parser.error(f"no such part: {', '.join(unknown)}; --help lists them")
    if options.seeds < 1:
        parser.error("--seeds must be at least 1")
    return options


def main() -> int:
    options = parse_options()
    if options.print:
        print(generate(options.seed).text())
        return 0
    sys.stdout.reconfigure(line_buffering=True)
    logging.basicConfig(format="%(asctime)s %(message)s", level="INFO" if options.verbose else "WARNING")
    for number in SIGNALS:
        signal.signal(number, signal.default_int_handler)
    # All parts test the same programs, even if a link to their folder changes.
    os.environ["WHARFIE_BIN"] = str(programs())
    applications = [one for name, one in APPLICATIONS.items() if name in (options.app or APPLICATIONS)]

    def hold(lab: Lab) -> None:
        if options.hold:
            print(f"The lab is in {lab.directory}. Ctrl-C removes it. To run a command on a host:")
            print(shlex.join(lab.command("exec", "h1", "--", "docker", "ps")))
            print(shlex.join(lab.hosts["h1"].wharfie_command("status")))
            signal.pause()

    def run_part(name: str) -> None:
        if name == GENERATED:
            compare_files(range(options.seed, options.seed + options.seeds), options.engine, hold)
        else:
            run_way(name, applications, options.engine, hold)

    default = WAYS if options.app else PARTS
    return run_scenarios([name for name in PARTS if name in (options.parts or default)], run_part)


if __name__ == "__main__":
    code = main()
    # After Ctrl-C, threads may still wait for conditions in a lab that has been removed.
    sys.stdout.flush()
    os._exit(code)
