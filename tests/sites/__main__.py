"""Runs clusters across sites, with 80 ms of round trip, jitter and 1 % loss between them.

Run it as `make test-sites`. With HOLD=1, a lab that has failed stays until Ctrl-C.
"""

import argparse
import logging
import signal
import sys

from tests.lab import name_of, run_scenarios
from tests.sites.layouts import LAYOUTS


def main() -> int:
    layouts = {name_of(layout): layout for layout in LAYOUTS}
    described = "".join(f"\n  {name:13} {layout.__doc__}" for name, layout in layouts.items())
    parser = argparse.ArgumentParser(
        description=__doc__, epilog=f"layouts:{described}", formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("layouts", nargs="*", metavar="LAYOUT", help="run only these")
    parser.add_argument("--verbose", action="store_true", help="print commands and waits")
    options = parser.parse_args()
    if unknown := set(options.layouts) - set(layouts):
        parser.error(f"no such layout: {', '.join(unknown)}; --help lists them")
    logging.basicConfig(format="%(asctime)s %(message)s", level="INFO" if options.verbose else "WARNING")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    return run_scenarios(options.layouts or layouts, lambda name: layouts[name]())


if __name__ == "__main__":
    sys.exit(main())
