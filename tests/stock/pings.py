"""Pings in both directions between containers on the two servers. They run in the background of other steps."""

import re
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

from checks import check, wait_until
from machines import Bed, Vm

PINGS_PER_SECOND = 5
# Replies may overtake each other, so a ping only counts as lost once this many later ones were answered.
REORDER_MARGIN = 10


def container(vm: Vm) -> str:
    found = vm.container("pings", "ping")
    check(found, f"no container of the stack pings runs on {vm.name}")
    return found


def start(bed: Bed) -> None:
    for vm in bed.vms:
        source, target = container(vm), container(bed.other(vm))
        # The first packet starts WireGuard's session.
        wait_until(partial(vm.in_container, source, f"ping -c 1 -W 10 {target}"))
        stop(vm)
        ping = f"ping -i {1 / PINGS_PER_SECOND} {target}"
        vm.sh(f"docker exec -d {source} sh -c 'echo $$ >/ping.pid; exec {ping} >/ping.log'")
    for vm in bed.vms:
        wait_for_reply(vm, 0)


def stop(vm: Vm) -> None:
    vm.in_container(container(vm), "[ ! -f /ping.pid ] || kill $(cat /ping.pid); rm -f /ping.pid /ping.log")


def replies(vm: Vm) -> set[int]:
    """The sequence numbers of the answered pings."""
    log = vm.in_container(container(vm), "cat /ping.log")
    numbers = {int(number) for number in re.findall(r"seq=(\d+) ttl", log)}
    check(numbers, f"no ping from {vm.name} was answered:\n{log}")
    return numbers


def wait_for_reply(vm: Vm, number: int) -> set[int]:
    def answered() -> set[int]:
        numbers = replies(vm)
        check(max(numbers) >= number, f"the last ping from {vm.name} that was answered is {max(numbers)}, not {number}")
        return numbers

    return wait_until(answered)


def check_none_lost(vm: Vm, first: int = 0) -> int:
    """Checks all pings from number `first` until now, and returns how many those are."""
    last = max(replies(vm)) + REORDER_MARGIN
    lost = sorted(set(range(first, last)) - wait_for_reply(vm, last + REORDER_MARGIN))
    check(not lost, f"{len(lost)} of the pings {first} to {last} from {vm.name} were lost: {lost}")
    return last - first


@contextmanager
def none_lost(bed: Bed) -> Iterator[None]:
    """Fails if a ping is lost while the block runs."""
    firsts = {vm: max(replies(vm)) for vm in bed.vms}
    yield
    for vm, first in firsts.items():
        check_none_lost(vm, first)
