"""Commands, assertions and deadlines."""

import logging
import shlex
import subprocess
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TypeVar

T = TypeVar("T")

# These only end a test that hangs. No assertion depends on them.
COMMAND_TIMEOUT_SECONDS = 400
WAIT_TIMEOUT_SECONDS = 180


class Failure(Exception):
    """The test has found something wrong."""


def expect(condition: object, problem: str) -> None:
    if not condition:
        raise Failure(problem)


def eventually(
    check: Callable[[], T],
    timeout: float = WAIT_TIMEOUT_SECONDS,
    pause: float = 0.5,
    progress: Callable[[], str] = lambda: "",
) -> T:
    """Repeats a check until it raises no Failure. The timeout begins again if the text of `progress` has grown."""
    deadline = time.monotonic() + timeout
    reason, reached = "", 0
    while True:
        try:
            return check()
        except Failure as failure:
            if time.monotonic() > deadline:
                if (length := len(progress())) <= reached:
                    raise Failure(f"still after {timeout} s: {failure}") from None
                deadline, reached = time.monotonic() + timeout, length
            if reason != str(failure):
                reason = str(failure)
                logging.info("waiting: %s", reason)
        time.sleep(pause)


def complete(
    command: Sequence[object],
    *,
    code: int | None = 0,
    stdin: str = "",
    cwd: Path | None = None,
    name: str = "",
    timeout: float = COMMAND_TIMEOUT_SECONDS,
) -> subprocess.CompletedProcess[str]:
    """Runs a command that must end with this code. `None` accepts any code."""
    words = [str(word) for word in command]
    name = name or f"`{shlex.join(words)}`"
    try:
        done = subprocess.run(words, input=stdin, capture_output=True, errors="replace", cwd=cwd, timeout=timeout)
    except subprocess.TimeoutExpired as hung:
        printed = ((hung.stdout or b"") + (hung.stderr or b"")).decode(errors="replace")
        raise Failure(f"{name} still runs after {timeout} s:\n{printed}") from None
    problem = f"{name} ended with {done.returncode}, not {code}:\n{done.stdout}{done.stderr}"
    expect(code in (None, done.returncode), problem)
    return done


def run(
    command: Sequence[object], *, code: int | None = 0, stdin: str = "", cwd: Path | None = None, name: str = ""
) -> str:
    """Runs a command that must end with this code. Returns its output; with its errors, unless the code is 0."""
    done = complete(command, code=code, stdin=stdin, cwd=cwd, name=name)
    return done.stdout if code == 0 else done.stdout + done.stderr
