"""Steps about the encrypted network between the servers."""

import re
import time
from functools import partial

from tests.lab import StockServer, expect
from tests.stock import pings
from tests.stock.checks import check_contains, check_equal, note, wait_until
from tests.stock.machines import Bed
from tests.stock.steps_app import check_ingress, check_web, names
from tests.stock.steps_cluster import SETTINGS, SETTINGS_FILE, third_node, wait_until_well

PING_DURATION_S = 600
# Longer than three periods of the agent's repairs, and shorter than the two minutes of a WireGuard session.
QUIET_DURATION_S = 35

# The first byte of a WireGuard message is its type, and 1 begins a handshake.
COUNT_PACKETS = """
table ip stock {
    chain output {
        type filter hook output priority 0
        oifname != "wwg0" udp dport 4790 @th,64,8 1 counter comment "handshakes"
        oifname != "wwg0" udp dport 4790 @th,64,8 4 counter comment "encrypted"
    }
    chain postrouting {
        type filter hook postrouting priority 500
        oifname != "wwg0" udp dport 4789 counter comment "plain"
    }
}
"""
BLOCK_WIREGUARD = "table ip stock { chain input { type filter hook input priority -10; udp dport 4790 drop; }; }"
# 1:1 NAT in front of vm2, for the ports of nodes. Its own address no longer answers there. In the default zone of
# connection tracking, the existing flows would go on without translation.
PUBLIC_ADDRESS = "198.18.0.52"
NAT = f"""
table ip stock_nat {{
    chain hidden {{
        type filter hook prerouting priority -300
        ip daddr 10.99.0.52 udp dport {{ 7700, 4790 }} drop
        iifname != "lo" udp dport {{ 7700, 4790 }} ct zone set 1
    }}
    chain tracked {{
        type filter hook output priority -300
        oifname != "lo" udp sport {{ 7700, 4790 }} ct zone set 1
    }}
    chain inbound {{
        type nat hook prerouting priority -110
        ip daddr {PUBLIC_ADDRESS} dnat to 10.99.0.52
    }}
    chain outbound {{
        type nat hook postrouting priority 90
        oifname != "lo" udp sport {{ 7700, 4790 }} snat to {PUBLIC_ADDRESS}
    }}
}}
"""


def public_key(vm: StockServer) -> str:
    return vm.sh("wg show wwg0 public-key")


def restart_agent(bed: Bed, vm: StockServer, command: str = "systemctl restart wharfie") -> None:
    main_pid = "systemctl show --property MainPID --value wharfie"
    previous = vm.sh(f"{main_pid}; {command}")
    wait_until(lambda: expect(vm.sh(main_pid) not in (previous, "0"), f"{vm.name} has no new agent"))
    wait_until(partial(vm.sh, "test -S /run/wharfie/wharfie.sock; wharfie node ls"))
    wait_until_well(bed)


def start_pings(bed: Bed) -> None:
    """Containers on the two servers begin to ping each other."""
    bed.wharfie("-f pings.yaml up -d")
    pings.start(bed)


def wireguard(bed: Bed) -> None:
    """The kernel encrypts all traffic, and keeps its session while nothing changes."""
    for vm in bed.vms:
        check_contains(vm.sh("ip -details link show wwg0"), "wireguard")
        vm.sh("pgrep -f '^[^ ]*wharfie tunnel'", code=1)
    packets = {"handshakes": 0, "encrypted": 0, "plain": 0}
    with pings.none_lost(bed):
        for vm in bed.vms:
            vm.sh("nft -f -", stdin=COUNT_PACKETS)
        time.sleep(QUIET_DURATION_S)
        for vm in bed.vms:
            table = vm.sh("nft list table ip stock; nft delete table ip stock")
            for count, kind in re.findall(r'packets (\d+) bytes \d+ comment "(\w+)"', table):
                packets[kind] += int(count)
        note(f"packets: {packets}")
        expect(packets["encrypted"] and not packets["plain"], "the pings are not all encrypted")
        # The session may have been due for renewal.
        expect(packets["handshakes"] <= 1, f"{packets['handshakes']} handshakes began although nothing changed")


def key_rotation(bed: Bed) -> None:
    """No ping is lost while an agent restarts with a short lifetime of its key, and replaces the key."""
    first = public_key(bed.vm1)

    def replaced() -> None:
        key = public_key(bed.vm1)
        expect(key != first, "vm1 still has its first key")
        check_equal("vm2's peer", bed.vm2.sh("wg show wwg0 peers"), key)

    with pings.none_lost(bed):
        bed.vm1.sh(f"cat >{SETTINGS_FILE}", stdin=SETTINGS + 'network-key-lifetime = "90s"\n')
        restart_agent(bed, bed.vm1)
        wait_until(replaced)
        bed.vm1.sh(f"cat >{SETTINGS_FILE}", stdin=SETTINGS)
        restart_agent(bed, bed.vm1)


def agent_restarts(bed: Bed) -> None:
    """No ping is lost while agents are killed, and systemd starts them again."""
    with pings.none_lost(bed):
        for vm in bed.vms:
            restart_agent(bed, vm, "systemctl kill --kill-whom=main --signal=KILL wharfie")


def join(bed: Bed) -> None:
    """No ping is lost while a third node joins the network and leaves it."""
    with pings.none_lost(bed), third_node(bed):
        for vm in bed.vms:
            ping = f"docker exec $(docker ps -q --filter name=pings-ping) ping -c 1 -W 10 {pings.container(vm)}"
            wait_until(partial(bed.spare_host, "sh", "-c", ping))
        wait_until_well(bed, nodes=3)


def check_traffic(bed: Bed) -> None:
    names(bed)
    check_web(bed)
    check_ingress(bed)


def ufw_reload(bed: Bed) -> None:
    """All traffic passes as soon as `ufw reload` returns."""
    # Until then ufw itself drops all incoming packets for a moment: it empties its chains before it lifts its policy.
    for vm in bed.vms:
        check_equal("ufw's answer", vm.sh("ufw reload"), "Firewall reloaded")
    with pings.none_lost(bed):
        check_traffic(bed)


def networkd_restart(bed: Bed) -> None:
    """A restart of systemd-networkd interrupts no traffic."""
    with pings.none_lost(bed):
        for vm in bed.vms:
            vm.sh("systemctl restart systemd-networkd; /usr/lib/systemd/systemd-networkd-wait-online")
        check_traffic(bed)


def count_pings(bed: Bed) -> None:
    """Not one ping was lost in ten minutes."""
    for vm in bed.vms:
        remaining = PING_DURATION_S * pings.PINGS_PER_SECOND - max(pings.replies(vm))
        time.sleep(max(0, remaining / pings.PINGS_PER_SECOND))
        pings.wait_for_reply(vm, PING_DURATION_S * pings.PINGS_PER_SECOND)
        note(pings.check_none_lost(vm))


def blocked_path(bed: Bed) -> None:
    """`status` names two servers whose containers cannot reach each other."""
    bed.vm2.sh("nft -f -", stdin=BLOCK_WIREGUARD)
    try:
        wait_until(lambda: check_contains(bed.wharfie("status"), "problem", "vm1", "vm2", "4790"))
        note(bed.wharfie("status"))
    finally:
        bed.vm2.sh("nft delete table ip stock")
    wait_until_well(bed)


def nat(bed: Bed) -> None:
    """The kernel's WireGuard passes NAT, with inner addresses; with its port closed, the agents carry its packets."""

    def check_path(endpoint: str, path: str) -> None:
        check_contains(bed.vm1.sh("wg show wwg0 endpoints"), endpoint)
        check_contains(bed.vm1.sh("wharfie node ping vm2"), f"{path}; a probe was answered")
        pings.wait_for_reply(bed.vm2, max(pings.replies(bed.vm2)) + pings.REORDER_MARGIN)

    # Connections are to reach the tasks of both servers, as in the other steps.
    bed.vm1.sh("for node in vm1 vm2; do wharfie node label $node wharfie.site=one; done")
    bed.vm1.sh(f"ip route add {PUBLIC_ADDRESS} via {bed.vm2.address}")
    bed.vm2.sh("nft -f -", stdin=NAT)
    try:
        wait_until(partial(check_path, f"{PUBLIC_ADDRESS}:", "direct"))
        expect(re.search(r"\s24[0-7]\.", bed.vm1.sh("wg show wwg0 allowed-ips")), "vm2 has no inner address")
        with pings.none_lost(bed):
            check_traffic(bed)
        bed.vm2.sh("nft -f -", stdin=BLOCK_WIREGUARD.replace("udp dport", 'iifname != "lo" udp dport'))
        wait_until(partial(check_path, "127.0.0.1:", "through the agents"))
        check_traffic(bed)
        bed.vm2.sh("nft delete table ip stock")
        wait_until(partial(check_path, f"{PUBLIC_ADDRESS}:", "direct"))
    finally:
        bed.vm2.sh("nft destroy table ip stock; nft delete table ip stock_nat")
        bed.vm1.sh(f"ip route delete {PUBLIC_ADDRESS}")
    wait_until(lambda: check_contains(bed.vm1.sh("wg show wwg0 allowed-ips"), bed.vm2.address))
    bed.vm1.sh("for node in vm1 vm2; do wharfie node label $node wharfie.site-; done")
    wait_until_well(bed)
