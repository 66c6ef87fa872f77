"""The world around the lab's hosts: a resolver that knows one name."""

import contextlib
import ipaddress
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

from tests.lab import Lab, LabHost, eventually, expect, run
from tests.lab.repository import client_address

# It and all names below it have the address of the lab's client.
OUTSIDE_NAME = "outside.test"


def router_address(lab: Lab) -> str:
    return run(lab.command("exec", "c1", "--", "ip", "route", "show", "default")).split()[2]


def use_resolver(host: LabHost) -> None:
    """Lasts until the host loses power. The mount is in the host's own namespace."""
    host.run("mount", "--bind", str(host.lab.directory / "resolv.conf"), "/etc/resolv.conf")


@contextlib.contextmanager
def resolver(lab: Lab) -> Iterator[None]:
    """Runs a resolver for all hosts on the lab's router. Without one, each unknown name would cost a timeout."""
    on_router = ["ip", "netns", "exec", lab.lan_namespace()]
    # A booting Engine starts containers before `use_resolver`. The router answers their queries too.
    for address in set(re.findall(r"^nameserver\s+([\d.]+)\s*$", Path("/etc/resolv.conf").read_text(), re.MULTILINE)):
        if not ipaddress.ip_address(address).is_loopback:
            run([*on_router, "ip", "address", "add", f"{address}/32", "dev", "lo"])
    options = ["--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--local=/#/"]
    with (lab.directory / "resolver.log").open("w") as log:
        command = [*on_router, "dnsmasq", *options, f"--address=/{OUTSIDE_NAME}/{client_address(lab)}"]
        server = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
    try:
        eventually(lambda: expect(run([*on_router, "ss", "-Hlun", "sport = 53"]), "the lab's resolver does not listen"))
        (lab.directory / "resolv.conf").write_text(f"nameserver {router_address(lab)}\n")
        for host in lab.hosts.values():
            use_resolver(host)
        yield
    finally:
        server.terminate()
        server.wait()
