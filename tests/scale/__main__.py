"""Splits a cluster of many agents, deploys many stacks, loses a tenth of the nodes, and starts all agents at once.

Three hosts have real Engines, and the others a stand-in. No node that works may be declared down.
"""

import argparse
import contextlib
import json
import logging
import re
import signal
import sys
from collections.abc import Callable, Collection, Iterator
from concurrent.futures import ThreadPoolExecutor

from tests.lab import Lab, LabHost, eventually, expect, run, run_scenarios
from tests.scale.cluster import REAL_ENGINES, Cluster, route, service
from tests.scale.figures import print_figures

MAX_NODES = 100


@contextlib.contextmanager
def no_false_alarm(hosts: Collection[LabHost], witnesses: Collection[LabHost] = ()) -> Iterator[None]:
    """No host or witness logs that one of the hosts is down, or that two nodes have edited one object."""
    offsets = {host: host.log.stat().st_size for host in (*hosts, *witnesses)}
    yield
    names = "|".join(host.name for host in hosts)
    pattern = re.compile(rf"^.*(?:node (?:{names}) is down:|concurrent edit|panicked).*", re.MULTILINE)
    logs = {host.name: host.log.read_bytes()[offset:].decode() for host, offset in offsets.items()}
    lines = [f"{name}: {line}" for name, log in logs.items() for line in pattern.findall(log)]
    expect(not lines, "\n".join([f"{len(lines)} false alarms, such as:", *lines[:5]]))


def split(cluster: Cluster, *parts: list[LabHost]) -> None:
    """Returns when each node knows exactly which ones it has lost, although it pings only a few."""
    run(cluster.lab.command("partition", *(",".join(host.name for host in part) for part in parts)))
    for part in parts:
        cluster.wait_until_up(part)


def heal(cluster: Cluster) -> None:
    run(cluster.lab.command("heal"))
    cluster.wait_until_up(list(cluster.lab.hosts.values()))


def cut_one_off(cluster: Cluster) -> None:
    *others, last = cluster.lab.hosts.values()
    try:
        with no_false_alarm(others):
            split(cluster, others, [last])
    finally:
        heal(cluster)


def issue_in_both_halves(cluster: Cluster) -> None:
    """Two nodes issue a certificate for one name. No user has to choose between them."""
    hosts = list(cluster.lab.hosts.values())
    halves = hosts[::2], hosts[1::2]

    def serve(stack: str, host: LabHost) -> None:
        cluster.up(stack, {"web": service(stack, 1) | route(stack)}, host)
        curl = ("curl", "-fsSk", "--noproxy", "*", "--max-time", "5", "--connect-to", "::127.0.0.1:")
        eventually(lambda: expect(host.run(*curl, f"https://{stack}.lan/") == stack, "another page is served"))

    # This creates the authority.
    serve("before", cluster.first)
    try:
        split(cluster, *halves)
        for half in halves:
            serve("during", half[0])
    finally:
        heal(cluster)
    for stack in ("before", "during"):
        cluster.first.wharfie("-p", stack, "down")
    history = ("secret", "history", "certificate.for:during.lan")
    eventually(lambda: expect("lost" in cluster.first.wharfie(*history), "no certificate was overwritten"))
    warned = [host.name for host in hosts if "an edit of secret" in host.log.read_text()]
    expect(not warned, f"{warned} warn of an overwritten certificate")


def deploy(cluster: Cluster, stacks: int) -> None:
    with no_false_alarm(cluster.lab.hosts.values()):
        cluster.add_stacks(stacks)
        cluster.wait_until_well()


def miss_an_event(cluster: Cluster) -> None:
    """A task returns although its Engine has not reported its end."""
    host = cluster.stand_ins[0]
    host.ask_engine(f"/lose/{host.containers()[0].id}")
    eventually(lambda: cluster.check_tasks(list(cluster.lab.hosts.values())), pause=3)


def cut_between_idle_nodes(cluster: Cluster) -> None:
    """A node loses its links to three others. It has only two neighbours, so it does not ping all of them."""
    one, *others = list(cluster.lab.hosts.values())[-4:]

    def check() -> None:
        paths = {node["name"]: node.get("path", {}) for node in json.loads(one.ask_agent("/v1/nodes"))}
        direct = [host.name for host in others if not paths[host.name].get("relay")]
        expect(not direct, f"{one.name} has no relay to {direct}")

    try:
        run(cluster.lab.command("partition", one.name, ",".join(host.name for host in others)))
        eventually(check)
        cluster.wait_until_up(list(cluster.lab.hosts.values()))
    finally:
        heal(cluster)


def lose_a_tenth(cluster: Cluster) -> None:
    hosts = list(cluster.lab.hosts.values())
    lost = cluster.stand_ins[: max(1, len(hosts) // 10)]
    others = [host for host in hosts if host not in lost]
    with no_false_alarm(others, witnesses=lost):
        for host in lost:
            # An agent that is cut off would start the tasks of all others.
            host.kill_agent()
            run(cluster.lab.command("cut", host.name))
        try:
            cluster.wait_until_working(others)
        finally:
            for host in lost:
                run(cluster.lab.command("heal", host.name))
                host.start_agent()
        cluster.wait_until_well()


def start_at_once(cluster: Cluster) -> None:
    hosts = list(cluster.lab.hosts.values())
    before = {container for host in hosts for container in host.containers()}
    with ThreadPoolExecutor(len(hosts)) as pool:
        list(pool.map(LabHost.kill_agent, hosts))
        with no_false_alarm(hosts):
            list(pool.map(LabHost.start_agent, hosts))
            cluster.wait_until_well()
    replaced = before - {container for host in hosts for container in host.containers()}
    expect(not replaced, f"{len(replaced)} containers were replaced")


def main() -> int:
    parser = argparse.ArgumentParser(prog="python3 -m tests.scale", description=__doc__)
    parser.add_argument("--nodes", type=int, default=10)
    parser.add_argument("--stacks", type=int, default=100, help="each has ten tasks")
    parser.add_argument("--failure-timeout", default="3s", help="a longer one needs fewer keep-alives")
    parser.add_argument("--measure", type=int, metavar="SECONDS", help="print figures, with this long an idle period")
    parser.add_argument("--no-faults", action="store_true")
    parser.add_argument("--hold", action="store_true", help="keep the cluster until Ctrl-C, as for a profiler")
    parser.add_argument("--verbose", action="store_true")
    options = parser.parse_args()
    if not REAL_ENGINES + 2 <= options.nodes <= MAX_NODES:
        parser.error(f"--nodes must be between {REAL_ENGINES + 2} and {MAX_NODES}")
    logging.basicConfig(level=logging.INFO if options.verbose else logging.WARNING, format="%(asctime)s %(message)s")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    lab = Lab()
    try:
        cluster = Cluster(lab, options.nodes, options.failure_timeout)
        steps: dict[str, Callable[[], None]] = {}
        if not options.no_faults:
            steps["cut-one-off"] = lambda: cut_one_off(cluster)
            steps["cut-between-idle-nodes"] = lambda: cut_between_idle_nodes(cluster)
        if not options.no_faults and options.nodes % 2 == 0:
            steps["issue-in-both-halves"] = lambda: issue_in_both_halves(cluster)
        steps["deploy"] = lambda: deploy(cluster, options.stacks)
        if options.measure:
            steps["figures"] = lambda: print_figures(cluster, options.measure)
        if not options.no_faults:
            steps["miss-an-event"] = lambda: miss_an_event(cluster)
            steps |= {"lose-a-tenth": lambda: lose_a_tenth(cluster), "start-at-once": lambda: start_at_once(cluster)}
        code = run_scenarios(steps, lambda name: steps[name]())
        if options.hold:
            print(f"the logs are in {lab.directory}, and the sockets in {lab.memory}", flush=True)
            with contextlib.suppress(KeyboardInterrupt):
                signal.pause()
        return code
    finally:
        lab.remove()


if __name__ == "__main__":
    sys.exit(main())
