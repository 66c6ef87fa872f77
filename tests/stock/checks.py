"""Commands, assertions and deadlines."""

import shlex
import subprocess
import time
from collections.abc import Callable, Sequence
from typing import TypeVar

# Deadlines only end a run that hangs. Emulated machines on a busy host are many times slower than real ones.
COMMAND_TIMEOUT_S = 900
WAIT_TIMEOUT_S = 300
POLL_INTERVAL_S = 2

T = TypeVar("T")


class CheckError(Exception):
    """A command failed, or its result is wrong."""


def run(command: Sequence[object], *, code: int | None = 0, stdin: str = "", with_stderr: bool = False) -> str:
    """Returns the output of a command that must exit with `code`. `None` accepts any code."""
    words = [str(word) for word in command]
    try:
        done = subprocess.run(
            words, input=stdin, capture_output=True, errors="replace", timeout=COMMAND_TIMEOUT_S, check=False
        )
    except subprocess.TimeoutExpired as error:
        printed = ((error.stdout or b"") + (error.stderr or b"")).decode(errors="replace")
        raise CheckError(f"{shlex.join(words)}\nstill runs after {COMMAND_TIMEOUT_S} s:\n{printed}") from None
    if code is not None and done.returncode != code:
        raise CheckError(f"{shlex.join(words)}\nexited with {done.returncode}, not {code}:\n{done.stdout}{done.stderr}")
    return (done.stdout + done.stderr if with_stderr else done.stdout).strip()


def check(condition: object, message: str) -> None:
    if not condition:
        raise CheckError(message)


def check_equal(what: str, actual: T, expected: T) -> None:
    check(actual == expected, f"{what} is {actual!r}, expected {expected!r}")


def check_contains(text: str, *parts: str) -> None:
    for part in parts:
        check(part in text, f"expected {part!r} in:\n{text}")


def wait_until(attempt: Callable[[], T], timeout_s: float = WAIT_TIMEOUT_S) -> T:
    """Repeats `attempt` until it raises no `CheckError`, and returns its result."""
    deadline = time.monotonic() + timeout_s
    while True:
        try:
            return attempt()
        except CheckError as error:
            if time.monotonic() > deadline:
                raise CheckError(f"after {timeout_s} s: {error}") from None
        time.sleep(POLL_INTERVAL_S)


def note(text: str) -> None:
    """Prints a detail below the name of the current step."""
    for line in text.splitlines():
        print(f"   {line}", flush=True)
