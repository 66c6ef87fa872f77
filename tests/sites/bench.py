"""Measures the throughput between containers through NAT and through a relay, against the same path without NAT.

For that, the routers are connected in the kernel, without delay or loss. Then it counts the bytes of IP packets that
idle nodes send to other sites. Run it as part of `make bench`.
"""

import argparse
import json
import signal
import statistics
import subprocess
import time

from tests.lab import LabHost, eventually, expect, run
from tests.sites.cluster import Cluster, cluster_of
from tests.sites.internet import Conditions, Kind

ROUNDS = 9
SECONDS = 2
PEERS = 30
IDLE_SECONDS = 30


def in_network_of(host: LabHost, *command: str) -> list[str]:
    pid = host.run("docker", "inspect", "--format", "{{.State.Pid}}", f"sites-on-{host.name}-1").strip()
    return ["nsenter", "--target", pid, "--net", *command]


def megabits(cluster: Cluster, client: LabHost, server: LabHost) -> float:
    address = run(cluster.in_container(server, "hostname -i")).split()[0]
    command = in_network_of(client, "iperf3", "--json", "--client", address, "--time", str(SECONDS))

    def measure() -> float:
        result = json.loads(run(command))
        # The server may not listen yet, and the exit code does not say so.
        expect("error" not in result, f"iperf3 has failed: {result.get('error')}")
        return result["end"]["sum_received"]["bits_per_second"] / 1e6

    with subprocess.Popen(in_network_of(server, "iperf3", "--server"), stdout=subprocess.DEVNULL) as listener:
        try:
            return eventually(measure)
        finally:
            listener.kill()


def measure_throughput() -> None:
    layout = (Kind.PUBLIC, 1), (Kind.PUBLIC, 1), (Kind.RANDOM, 1), (Kind.RANDOM, 1)
    with cluster_of(*layout, conditions=Conditions(round_trip=0, jitter=0, loss=0)) as cluster:
        h1, h2, h3, h4 = cluster.hosts
        cluster.internet.connect_in_kernel()
        cluster.deploy(h1)
        cluster.expect_all_reach_each_other()
        cluster.expect_path(h3, h1, "direct")
        paths = {"without NAT": (h2, h1), "through NAT": (h3, h1), "relayed": (h3, h4)}
        rounds = [[megabits(cluster, *ends) for ends in paths.values()] for _ in range(ROUNDS)]
        for index, name in enumerate(paths):
            rate = statistics.median(rates[index] for rates in rounds)
            ratios = sorted(rates[index] / rates[0] for rates in rounds)
            print(f"{name}: {rate:.0f} Mbit/s, {statistics.median(ratios):.2f} x ({ratios[0]:.2f} to {ratios[-1]:.2f})")


def measure_idle_traffic() -> None:
    """Each node is a site of its own, and has a container on one network."""
    kinds = [Kind.PUBLIC, *[Kind.CLOUD, Kind.HOME, Kind.HOME, Kind.HOME, Kind.RANDOM] * (PEERS // 5)]
    with cluster_of(*((kind, 1) for kind in kinds)) as cluster:
        cluster.deploy(cluster.hosts[0], has_routes=False)
        cluster.expect_well()
        # The searches for direct paths become rare.
        time.sleep(IDLE_SECONDS)
        internet = cluster.internet
        internet.bytes.clear()
        internet.relayed.clear()
        time.sleep(IDLE_SECONDS)
        print(f"kB/s that an idle node with {PEERS} peers sends, at most: its own traffic, and what it relays")
        for kind in Kind:
            sites = [site for site in internet.sites if site.kind is kind]
            own = max(sum(internet.sent(site, to) for to in internet.sites) - internet.relayed[site] for site in sites)
            relayed = max(internet.relayed[site] for site in sites)
            print(f"{own / IDLE_SECONDS / 1000:6.1f} {relayed / IDLE_SECONDS / 1000:6.1f}  {kind.value}")


def main() -> None:
    parts = {"throughput": measure_throughput, "idle": measure_idle_traffic}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", choices=parts, help="measure only this")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    only = parser.parse_args().only
    for name in [only] if only else parts:
        parts[name]()


if __name__ == "__main__":
    main()
