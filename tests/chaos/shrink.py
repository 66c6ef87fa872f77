"""Cuts the steps of a failure down to a few."""

from collections.abc import Callable, Iterator

from tests.chaos.steps import Step, step_of


def smaller(steps: list[Step]) -> Iterator[list[Step]]:
    """Candidates, the boldest first. The last step stays, since the failure was found after it."""
    *before, last = steps
    size = len(before)
    while size:
        for start in range(0, len(before), size):
            yield [*before[:start], *before[start + size :], last]
        size //= 2
    for at, step in enumerate(steps):
        for left_out in range(len(step.parts) if len(step.parts) > 1 else 0):
            rest = [part for number, part in enumerate(step.parts) if number != left_out]
            yield [*steps[:at], step_of(rest), *steps[at + 1 :]]


def shrink(steps: list[Step], fails: Callable[[list[Step]], bool]) -> list[Step]:
    """Returns steps that still fail, but not without any one of their commands and faults."""
    tried: set[tuple[Step, ...]] = set()

    def is_new_failure(candidate: list[Step]) -> bool:
        if tuple(candidate) in tried:
            return False
        tried.add(tuple(candidate))
        return fails(candidate)

    while found := next(filter(is_new_failure, smaller(steps)), None):
        steps = found
    return steps
