"""Waiting for a condition ends when the work towards it has stalled."""

import unittest

from tests.lab.checks import Failure, eventually, expect


def wait_for_fourth_check(*outputs: str) -> None:
    results, progress = iter([False, False, False, True]), iter(outputs)
    eventually(lambda: expect(next(results), "not yet"), timeout=-1, pause=0, progress=lambda: next(progress))


class Eventually(unittest.TestCase):
    def test_only_new_output_extends_the_wait(self) -> None:
        wait_for_fourth_check("a", "ab", "abc")
        for outputs in ([""], ["a", "ab", "ab"], ["a", ""]):
            with self.subTest(outputs), self.assertRaisesRegex(Failure, "not yet"):
                wait_for_fourth_check(*outputs)
