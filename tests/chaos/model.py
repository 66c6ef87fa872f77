"""What the cluster should look like after commands, going by the manual and by their exit codes alone."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from enum import Enum
from itertools import permutations

from tests.chaos.stacks import REPLICAS


class Phase(Enum):
    RUNNING = "running"
    STOPPED = "stopped"
    DOWN = "down"


@dataclass(frozen=True)
class Front:
    """A version of the stack `front`."""

    revision: str
    replicas: int = REPLICAS
    phase: Phase = Phase.RUNNING
    # The variable from `env set`, which outlasts `up` and `down`.
    flag: str = ""
    # A variable of the image that was promoted.
    build: str = ""

    @property
    def served(self) -> str:
        return self.revision + self.flag + self.build


@dataclass(frozen=True)
class World:
    """One state in which the cluster may be. After a command that has failed there are several."""

    front: Front
    secret: str
    commit: str
    # What `undo` restores, where the manual leaves no doubt.
    previous: Front | None = None
    drained: str = ""
    removed: str = ""


Effect = Callable[[World], set[World]]


def unchanged(world: World) -> set[World]:
    return {world}


def setting(**fields: str) -> Effect:
    return lambda world: {replace(world, **fields)}


def deployed(world: World, front: Front) -> World:
    is_clear = world.front.phase is Phase.RUNNING and front != world.front
    return replace(world, front=front, previous=world.front if is_clear else None)


def up(revision: str) -> Effect:
    """All files have the same image and number of replicas, so those of `promote` and `scale` last until `down`."""

    def effect(world: World) -> set[World]:
        kept = Front("", flag=world.front.flag) if world.front.phase is Phase.DOWN else world.front
        return {deployed(world, replace(kept, revision=revision, phase=Phase.RUNNING))}

    return effect


def scale(replicas: int) -> Effect:
    def effect(world: World) -> set[World]:
        scaled = replace(world.front, replicas=replicas, phase=Phase.RUNNING)
        return {world if world.front.phase is Phase.DOWN else deployed(world, scaled)}

    return effect


def env(flag: str) -> Effect:
    return lambda world: {deployed(world, replace(world.front, flag=flag))}


def promote(build: str) -> Effect:
    return lambda world: {deployed(world, replace(world.front, build=build))}


def rolled_back(world: World) -> set[World]:
    return {replace(world, previous=None)}


def entering(phase: Phase) -> Effect:
    def effect(world: World) -> set[World]:
        if world.front.phase is Phase.DOWN:
            return {world}
        return {replace(world, front=replace(world.front, phase=phase), previous=None)}

    return effect


def undo(world: World) -> set[World]:
    return {replace(world, front=world.previous or world.front, previous=None)}


@dataclass(frozen=True)
class Outcome:
    effect: Effect
    succeeded: bool


def after(worlds: set[World], outcomes: Sequence[Outcome], *, has_fault: bool) -> set[World]:
    """The possible states after commands that ran at the same time, in any order.

    One that succeeded has taken effect, and one that failed may have. With a fault, two commands may have met on
    different sides of a partition, and then one of them wins as a whole.
    """
    found: set[World] = set()
    for order in permutations(outcomes):
        current = worlds
        for outcome in order:
            changed = {new for world in current for new in outcome.effect(world)}
            current = changed if outcome.succeeded else changed | current
        found |= current
    if has_fault and len(outcomes) > 1:
        alone = {new.front for outcome in outcomes for world in worlds for new in outcome.effect(world)}
        alone -= {world.front for world in worlds}
        found |= {replace(world, front=front) for world in found for front in alone}
    if (has_fault and len(outcomes) > 1) or not all(outcome.succeeded for outcome in outcomes):
        found = {replace(world, previous=None) for world in found}
    return found
