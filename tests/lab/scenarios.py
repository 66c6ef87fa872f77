"""Runs the scenarios of a suite, so that one failure does not hide the next."""

import time
import traceback
from collections.abc import Callable, Iterable

from tests.lab.checks import Failure


def name_of(scenario: Callable[..., object]) -> str:
    return scenario.__name__.replace("_", "-")


def run_scenarios(names: Iterable[str], run_one: Callable[[str], None]) -> int:
    """Returns the exit code. `run_one` has to set up all that a scenario needs."""
    failed = []
    for name in names:
        began = time.monotonic()
        try:
            run_one(name)
        except KeyboardInterrupt:
            return 130
        except Exception as error:
            failed.append(name)
            print(f"{name}: failed: {error if isinstance(error, Failure) else traceback.format_exc()}", flush=True)
        else:
            print(f"{name}: passed in {time.monotonic() - began:.0f} s", flush=True)
    if failed:
        print(f"\nfailed: {', '.join(failed)}")
    return 1 if failed else 0
