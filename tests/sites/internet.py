"""An internet between the hosts of a lab: a router for each site, and delay, jitter and loss between the routers.

Each router is a network namespace whose outer link is a TUN device. A thread passes packets between these
devices, since not every kernel has netem. All of it ends with this process.
"""

import contextlib
import ctypes
import fcntl
import heapq
import os
import random
import select
import socket
import struct
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from enum import Enum

from tests.lab import LabHost, run

CLONE_NEWNET = 0x40000000
TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x0001, 0x1000
# All sites behind NAT use the same addresses, as homes and clouds do.
PRIVATE = "192.168.1"
# The first byte of a datagram from a relay (crates/cluster/src/transport/frame.rs).
DELIVERY_FRAMES = (b"\x12", b"\x13")


class Kind(Enum):
    PUBLIC = "the host has a public address"
    CLOUD = "1:1 NAT"
    HOME = "NAT that keeps the ports, and forwards none"
    RANDOM = "NAT that chooses a random port for each destination"


@dataclass
class Conditions:
    round_trip: float = 0.08
    jitter: float = 0.005
    loss: float = 0.01
    # Longer packets vanish, without an ICMP error.
    mtu: int = 1500
    has_ipv6: bool = False


def new_namespace() -> tuple[int, int]:
    """Moves the calling thread into a new network namespace. Returns that, and a TUN device in it."""
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNET) != 0:
        raise OSError(ctypes.get_errno(), "cannot create a network namespace")
    device = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH", b"wan", IFF_TUN | IFF_NO_PI))
    return os.open("/proc/thread-self/ns/net", os.O_RDONLY), device


class Site:
    """A router, and the hosts behind it."""

    def __init__(self, kind: Kind, hosts: list[LabHost], number: int, link_mtu: int) -> None:
        self.kind, self.hosts, self.number = kind, hosts, number
        self.public = f"198.18.{number}.10"
        self.is_cut = False
        self.forwards: list[int] = []
        with ThreadPoolExecutor(1) as thread:
            namespace, self.device = thread.submit(new_namespace).result()
        self.namespace = f"/proc/{os.getpid()}/fd/{namespace}"
        prefix = f"198.18.{number}" if kind is Kind.PUBLIC else PRIVATE
        self.sh(f"""
            sysctl -qw net.ipv4.ip_forward=1
            ip link add lan type bridge; ip addr add {prefix}.1/24 dev lan; ip link set lan up
            ip link set wan txqueuelen 5000 up; ip route add default dev wan
        """)
        for index, host in enumerate(hosts):
            run(["ip", "-n", host.lab.lan_namespace(), "link", "set", host.name, "netns", self.namespace])
            self.sh(f"ip link set {host.name} mtu {link_mtu} master lan up")
            host.address = f"{prefix}.{10 + index}"
            address = f"ip -4 addr flush dev eth0; ip addr add {host.address}/24 dev eth0"
            host.run("sh", "-ec", f"{address}; ip link set eth0 mtu {link_mtu}; ip route add default via {prefix}.1")
        self.load_rules()

    def sh(self, script: str, stdin: str = "") -> str:
        return run(["nsenter", f"--net={self.namespace}", "sh", "-ec", script], stdin=stdin)

    def add_ipv6(self) -> None:
        """Gives the hosts global addresses. Only the router of a home filters what comes in."""
        self.sh(f"""
            sysctl -qw net.ipv6.conf.all.forwarding=1
            ip addr add 2001:db8:{self.number:x}::1/64 dev lan nodad; ip -6 route add default dev wan
        """)
        for index, host in enumerate(self.hosts):
            address = f"ip addr add 2001:db8:{self.number:x}::{10 + index}/64 dev eth0 nodad"
            host.run("sh", "-ec", f"{address}; ip -6 route add default via 2001:db8:{self.number:x}::1")
        if self.kind in (Kind.HOME, Kind.RANDOM):
            chain = "chain unasked { type filter hook forward priority 0; iifname wan ct state new drop; }"
            self.sh("nft -f -", f"table ip6 router {{ {chain}; }}")

    def receives(self, packet: bytes) -> bool:
        if packet[0] >> 4 == 6:
            return packet[24:30] == struct.pack("!3H", 0x2001, 0xDB8, self.number)
        return socket.inet_ntoa(packet[16:20]) == self.public

    def load_rules(self) -> None:
        if self.kind is Kind.PUBLIC:
            return
        inbound = "" if self.kind is Kind.CLOUD else f"udp dport {{ {', '.join(map(str, [1, *self.forwards]))} }}"
        ports = "fully-random" if self.kind is Kind.RANDOM else ""
        self.sh(
            "nft -f -",
            f"""flush ruleset ip
            table ip router {{
                chain inbound {{ type nat hook prerouting priority -100; iifname wan {inbound} dnat to {PRIVATE}.10; }}
                chain outbound {{ type nat hook postrouting priority 100; oifname wan snat to {self.public} {ports}; }}
                chain unasked {{ type filter hook forward priority 0; iifname wan oifname wan drop; }}
            }}""",
        )

    def forget_mappings(self) -> None:
        self.sh("conntrack --flush 2>&1")

    def change_address(self) -> None:
        network, _, last = self.public.rpartition(".")
        self.public = f"{network}.{int(last) + 1}"
        self.load_rules()
        self.forget_mappings()

    def forward(self, *ports: int) -> None:
        self.forwards = list(ports)
        self.load_rules()


class Internet:
    def __init__(self, sites: list[Site], conditions: Conditions) -> None:
        self.sites, self.conditions = sites, conditions
        for site in sites if conditions.has_ipv6 else []:
            site.add_ipv6()
        # Bytes of IP packets, by sender and receiver.
        self.bytes: Counter[tuple[Site, Site]] = Counter()
        # The part of that which each site has relayed for others.
        self.relayed: Counter[Site] = Counter()
        # A text that must never be seen between the sites, and whether it was.
        self.secret = b""
        self.has_leaked = False
        self.is_over = False
        self.thread = threading.Thread(target=self.switch, daemon=True)
        self.thread.start()

    def sent(self, source: Site, to: Site) -> int:
        return self.bytes[source, to]

    def connect_in_kernel(self) -> None:
        """Replaces the thread by a bridge in the lab's LAN namespace, which is as fast as the machine."""
        self.is_over = True
        self.thread.join()
        lan = self.sites[0].hosts[0].lab.lan_namespace()
        for site in self.sites:
            peer = ["peer", "name", "fast", "netns", site.namespace]
            run(["ip", "-n", lan, "link", "add", f"site{site.number}", "type", "veth", *peer])
            run(["ip", "-n", lan, "link", "set", f"site{site.number}", "master", "lan0", "up"])
            site.sh(f"""
                ip link set wan down; ip link set wan name slow; ip link set fast name wan up
                ip addr add 198.19.0.{site.number}/24 dev wan
            """)
            others = (other for other in self.sites if other is not site)
            site.sh("\n".join(f"ip route add {other.public} via 198.19.0.{other.number}" for other in others))

    def switch(self) -> None:
        by_device = {site.device: site for site in self.sites}
        # Due time, serial number, device and packet.
        waiting: list[tuple[float, int, int, bytes]] = []
        last_due: dict[tuple[int, int], float] = {}
        chance, serial = random.Random(0), 0
        while not self.is_over:
            pause = max(0, waiting[0][0] - time.monotonic()) if waiting else 0.2
            for device in select.select(list(by_device), [], [], pause)[0]:
                source, now = by_device[device], self.conditions
                for packet in read_packets(device):
                    to = next((site for site in self.sites if site.receives(packet)), None)
                    if not to or source.is_cut or to.is_cut:
                        continue
                    self.bytes[source, to] += len(packet)
                    self.relayed[source] += len(packet) * (packet[28:29] in DELIVERY_FRAMES)
                    self.has_leaked |= bool(self.secret) and self.secret in packet
                    if len(packet) > now.mtu or chance.random() < now.loss:
                        continue
                    due = time.monotonic() + now.round_trip / 2 + chance.uniform(-now.jitter, now.jitter)
                    # The queues of routers delay packets, and keep their order.
                    due = last_due[device, to.device] = max(due, last_due.get((device, to.device), 0))
                    serial += 1
                    heapq.heappush(waiting, (due, serial, to.device, packet))
            while waiting and waiting[0][0] <= time.monotonic():
                _, _, device, packet = heapq.heappop(waiting)
                os.write(device, packet)

    def end(self) -> None:
        self.is_over = True
        self.thread.join()
        for site in self.sites:
            os.close(site.device)
            os.close(int(site.namespace.rpartition("/")[2]))


def read_packets(device: int) -> list[bytes]:
    packets = []
    with contextlib.suppress(BlockingIOError):
        while len(packets) < 64:
            packets.append(os.read(device, 65536))
    return packets
