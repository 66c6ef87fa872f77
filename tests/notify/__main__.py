"""Sends notifications to a mail server, to Alertmanager and to mocks of the chats, and follows the fix of each problem.

Run it as `make test-notify`.
"""

import argparse
import logging
import sys

from tests.lab import Lab, name_of, run_scenarios
from tests.notify import fixes, scenarios

SCENARIOS = (scenarios.mail, scenarios.alertmanager, scenarios.chats, scenarios.outage, scenarios.hook_outage)
STEPS = {name_of(step): step for step in SCENARIOS}
STEPS |= fixes.STEPS


def run_step(name: str) -> None:
    lab = Lab()
    try:
        lab.project.mkdir()
        STEPS[name](lab)
    finally:
        lab.remove()


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, epilog=f"The steps: {', '.join(STEPS)}.")
    parser.add_argument("steps", nargs="*", metavar="STEP", help="run only these steps")
    parser.add_argument("--verbose", action="store_true", help="print commands, and what the test waits for")
    options = parser.parse_args()
    if unknown := set(options.steps) - set(STEPS):
        parser.error(f"no such step: {', '.join(unknown)}; --help lists them")
    logging.basicConfig(level=logging.INFO if options.verbose else logging.WARNING, format="%(asctime)s %(message)s")
    return run_scenarios(options.steps or STEPS, run_step)


if __name__ == "__main__":
    sys.exit(main())
