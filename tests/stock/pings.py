"""Pings in both directions between containers on the two servers. They run in the background of other steps."""

import re
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from itertools import pairwise

from tests.lab import StockServer, expect
from tests.lab.stock import init_pid
from tests.stock.checks import wait_until
from tests.stock.machines import Bed

PINGS_PER_SECOND = 5
# Replies may overtake each other, so a ping only counts as lost once this many later ones were answered.
REORDER_MARGIN = 10
LOG = "/run/ping.log"


def container(vm: StockServer) -> str:
    found = vm.container("pings", "ping")
    expect(found, f"no container of the stack pings runs on {vm.name}")
    return found


def start(bed: Bed) -> None:
    for vm in bed.vms:
        source, other = container(vm), bed.other(vm)
        target = other.in_container(container(other), "hostname -i")
        wait_until(partial(vm.in_container, source, f"ping -c 1 -W 10 {target}"))
        stop(vm)
        # The server's own ping: that of busybox has a small buffer, and drops replies that arrive in a burst.
        ping = f"nsenter --target {init_pid(source)} --net ping -Dn -i {1 / PINGS_PER_SECOND} {target}"
        vm.sh(f"systemd-run --unit stock-ping --collect --property StandardOutput=truncate:{LOG} {ping}")
    for vm in bed.vms:
        wait_for_reply(vm, 1)


def stop(vm: StockServer) -> None:
    vm.sh("! systemctl is-active stock-ping || systemctl stop stock-ping")


@dataclass(frozen=True)
class Reply:
    arrived_at: float
    round_trip_ms: float


def replies(vm: StockServer) -> dict[int, Reply]:
    """The answered pings by their sequence numbers, which begin at 1."""
    log = vm.sh(f"cat {LOG}")
    found = re.findall(r"\[([\d.]+)\] .* icmp_seq=(\d+) ttl=\d+ time=([\d.]+) ms", log)
    expect(found, f"no ping from {vm.name} was answered:\n{log}")
    return {int(number): Reply(float(arrived), float(round_trip)) for arrived, number, round_trip in found}


def wait_for_reply(vm: StockServer, number: int) -> dict[int, Reply]:
    def answered() -> dict[int, Reply]:
        found = replies(vm)
        expect(max(found) >= number, f"the last ping from {vm.name} that was answered is {max(found)}, not {number}")
        return found

    return wait_until(answered)


def check_none_lost(vm: StockServer, first: int = 1) -> str:
    """Checks all pings from number `first` until now, and returns a summary."""
    last = max(replies(vm)) + REORDER_MARGIN
    found = wait_for_reply(vm, last + REORDER_MARGIN)
    numbers = sorted(number for number in found if number >= first)
    gaps = [
        f"{after - before - 1} before {time.strftime('%T', time.gmtime(found[after].arrived_at))}"
        for before, after in pairwise([first - 1, *numbers])
        if before < last and after - before > 1
    ]
    expect(not gaps, f"pings from {vm.name} were lost: {', '.join(gaps)}")
    slowest = max(found[number].round_trip_ms for number in numbers)
    return f"{vm.name}: all {last - first + 1} pings were answered, the slowest after {slowest:.0f} ms"


@contextmanager
def none_lost(bed: Bed) -> Iterator[None]:
    """Fails if a ping is lost while the block runs."""
    firsts = {vm: max(replies(vm)) for vm in bed.vms}
    yield
    for vm, first in firsts.items():
        check_none_lost(vm, first)
