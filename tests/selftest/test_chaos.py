"""The chaos driver's steps, its model, and the rules of its oracle."""

import unittest
from itertools import islice

from tests.chaos import model, oracle
from tests.chaos.model import Front, Outcome, World
from tests.chaos.shrink import shrink
from tests.chaos.steps import COMMANDS, ENDED_BY, FAULTS, Step, generate, parse
from tests.chaos.traffic import Request
from tests.lab import Failure

WORLD = World(Front("r0"), secret="s0", commit="c0")


def write(container: str, began: float) -> Request:
    return Request("h1", began, began + 1, 200, container, "db", f"line-{began}")


class Chaos(unittest.TestCase):
    def test_a_seed_gives_every_kind_of_step_and_each_can_be_read_back(self) -> None:
        steps = list(islice(generate(1), 1000))
        self.assertEqual(steps, list(islice(generate(1), 1000)))
        self.assertEqual([parse(str(step)) for step in steps], steps)
        self.assertEqual({part.kind for step in steps for part in step.parts}, {*COMMANDS, *ENDED_BY.values(), *FAULTS})
        for wrong in ("", "up", "up@h4", "scale@h1", "cut@h1", "cut@h1/0/long+cut@h2/0/long"):
            self.assertRaises(ValueError, parse, wrong)

    def test_a_failure_is_cut_down_to_its_causes(self) -> None:
        def fails(steps: list[Step]) -> bool:
            parts = [str(part) for step in steps for part in step.parts]
            return "scale=9@h1" in parts and "cut@h2/9/long" in parts

        noise = list(islice(generate(2), 30))
        steps = [*noise[:11], parse("up@h2+scale=9@h1"), *noise[11:], parse("push@h3+cut@h2/9/long")]
        self.assertEqual(list(map(str, shrink(steps, fails))), ["scale=9@h1", "cut@h2/9/long"])

    def test_only_a_command_that_failed_may_be_without_effect(self) -> None:
        def revisions(*outcomes: Outcome) -> set[str]:
            return {world.front.revision for world in model.after({WORLD}, outcomes, has_fault=True)}

        self.assertEqual(revisions(Outcome(model.up("r1"), succeeded=True)), {"r1"})
        self.assertEqual(revisions(Outcome(model.up("r1"), succeeded=False)), {"r0", "r1"})
        self.assertEqual(revisions(Outcome(model.up("r1"), True), Outcome(model.up("r2"), True)), {"r1", "r2"})

    def test_a_container_that_writes_after_its_successor_is_found(self) -> None:
        oracle.check_one_writer([write("old", 0), write("old", 2), write("new", 2.5), write("new", 5)])
        self.assertRaises(Failure, oracle.check_one_writer, [write("old", 0), write("new", 2), write("old", 4)])
