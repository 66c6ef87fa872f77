"""No target and no ignored test is left out of the release check."""

import json
import re
import shlex
import unittest
from pathlib import Path

from tests.lab import run

# These check nothing, or run as a part of a suite. `bench` measures, and has no verdict.
NO_SUITES = {
    *("help", "prerequisites", "programs", "docs", "image", "clean", "bench", "release-check"),
    *("lint", "package", "demo"),
}
# Other tests start these as their child process.
CHILDREN = {"store::writer_that_will_be_killed", "cleanup::owner_that_will_be_killed"}


def targets_of_suites() -> set[str]:
    return {line.split()[2] for line in run(["scripts/release-check", "--list"]).splitlines()}


def recipes() -> dict[str, str]:
    found = re.findall(r"^([a-z-]+):.*\n((?:\t.*\n)*)", Path("Makefile").read_text(), re.MULTILINE)
    return dict(found)


def built_tests() -> list[tuple[str, str]]:
    """The name and the program of each test target. `make test` has built them."""
    command = ["cargo", "build", "--workspace", "--all-targets", "--locked", "--message-format=json"]
    messages = map(json.loads, run(command).splitlines())
    return [(one["target"]["name"], one["executable"]) for one in messages if one.get("profile", {}).get("test")]


def listed(program: str, *arguments: str) -> set[str]:
    return set(re.findall(r"^(\S+): test$", run([program, "--list", *arguments]), re.MULTILINE))


class Suites(unittest.TestCase):
    def test_every_target_belongs_to_a_suite(self) -> None:
        self.assertEqual(set(recipes()) - NO_SUITES, targets_of_suites())

    def test_every_ignored_test_belongs_to_a_suite(self) -> None:
        commands = "".join(recipes()[target] for target in targets_of_suites())
        selections = re.findall(r"--test (\w+) -- (--ignored.*)", commands)
        unselected, used = set(), set()
        for name, program in built_tests():
            ignored = listed(program, "--ignored")
            unselected |= ignored
            for selection in (selection for selection in selections if selection[0] == name and ignored):
                if selected := listed(program, *shlex.split(selection[1])):
                    used.add(selection)
                unselected -= selected
        self.assertEqual(unselected, CHILDREN)
        self.assertEqual(used, set(selections), "a target selects no test")

    def test_every_suite_in_python_has_a_target(self) -> None:
        commands = "".join(recipes()[target] for target in targets_of_suites())
        packages = {file.parent.name for file in Path("tests").glob("*/__main__.py")}
        self.assertEqual(packages, set(re.findall(r"-m tests\.(\w+)", commands)))
