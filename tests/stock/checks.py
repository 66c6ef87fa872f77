"""Assertions and deadlines."""

from collections.abc import Callable
from typing import TypeVar

from tests.lab import eventually, expect

# This only ends a run that hangs. Emulated machines on a busy host are many times slower than real ones.
WAIT_TIMEOUT_S = 300
POLL_INTERVAL_S = 2

T = TypeVar("T")


def check_equal(what: str, actual: T, expected: T) -> None:
    expect(actual == expected, f"{what} is {actual!r}, expected {expected!r}")


def check_contains(text: str, *parts: str) -> None:
    for part in parts:
        expect(part in text, f"expected {part!r} in:\n{text}")


def wait_until(attempt: Callable[[], T], timeout_s: float = WAIT_TIMEOUT_S) -> T:
    return eventually(attempt, timeout_s, POLL_INTERVAL_S)


def note(text: str) -> None:
    """Prints a detail below the name of the current step."""
    for line in text.splitlines():
        print(f"   {line}", flush=True)
