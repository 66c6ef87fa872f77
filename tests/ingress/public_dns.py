"""Public names follow the nodes: at BIND with a visitor, at a mock of Cloudflare, and through a program."""

import contextlib
import json
import re
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from typing import NamedTuple

from tests.ingress.certificates import KEY_FILE, wait_for_problem
from tests.ingress.site_lab import HERE, TSIG_SECRET, Site
from tests.lab import LabHost, eventually, expect

NAME = "shop.example.org"
TTL = 5
WEB = {
    "image": "busybox",
    "init": True,
    "command": ["sh", "-c", "echo shop >/index.html; exec httpd -f -h /"],
    "deploy": {"replicas": 3},
    "x-wharfie": {"ingress": {"host": NAME, "port": 80}},
}
OF_OTHERS = "old A 192.0.2.9\nwww CNAME old\n* A 192.0.2.8\n"


class Request(NamedTuple):
    began: float
    address: str
    result: str


def label_hosts(site: Site) -> None:
    """The lab's addresses are private, so no node would take its own for a public one."""
    for host in site.hosts:
        site.h1.wharfie("node", "label", host.name, f"wharfie.public-address={host.address}")


def add_route(site: Site, name: str) -> None:
    site.h1.wharfie("ingress", "add", name.replace("*", "all"), name, "--to", f"{site.client}:53")


def addresses(site: Site, name: str) -> set[str]:
    return set(site.on_client("dig", "+short", "@127.0.0.1", name, "A", name, "AAAA").split())


def wait_for_addresses(site: Site, name: str, hosts: list[LabHost]) -> None:
    def check() -> None:
        found = addresses(site, name)
        expect(found == {host.address for host in hosts}, f"{name} has {found}")

    eventually(check, pause=0.1)


def wait_for_explanation(site: Site, name: str, text: str) -> None:
    def check() -> None:
        explained = site.h1.wharfie("ingress", "explain", f"http://{name}/", code=None)
        expect(text in explained, f"`ingress explain` does not say {text!r}:\n{explained}")

    eventually(check)


@contextlib.contextmanager
def visitor(site: Site) -> Iterator[Callable[[float], list[Request]]]:
    """Yields a function that returns all requests, once 20 have begun after a time."""
    log = site.place / "visitor.log"

    def requests_until(after: float) -> list[Request]:
        lines = [line.split() for line in log.read_text().split("\n")[:-1]]
        requests = [Request(float(began), address, result) for began, address, result in lines]
        expect(sum(request.began > after for request in requests) >= 20, "the visitor has made too few requests")
        return requests

    command = site.lab.command("exec", "c1", "--", sys.executable, "-B", str(HERE / "visitor.py"), NAME)
    with log.open("w") as output, subprocess.Popen(command, stdout=output) as process:
        try:
            eventually(lambda: requests_until(0))
            yield lambda after: eventually(lambda: requests_until(after))
        finally:
            process.terminate()


def drain_and_stop(site: Site) -> None:
    *others, last = site.hosts
    with visitor(site) as requests_until:
        site.h1.wharfie("node", "drain", last.name)
        expect(last.address not in addresses(site, NAME), "the drain has ended before the address was withdrawn")
        eventually(lambda: expect(not last.containers(), "a task is still on the drained node"))
        last.power_off()
        requests = requests_until(time.monotonic() + TTL)
    failed = [request for request in requests if request.result != "ok"]
    expect(not failed, f"a drain has failed {failed}")
    expect(any(request.address == last.address for request in requests), "no request has tried the drained node")
    print(f"drain: 0 of {len(requests)} requests failed")
    last.power_on()
    wait_for_addresses(site, NAME, others)
    site.h1.wharfie("node", "undrain", last.name)
    wait_for_addresses(site, NAME, site.hosts)


def cut_power(site: Site, host: LabHost) -> None:
    with visitor(site) as requests_until:
        cut = time.monotonic()
        host.power_off()
        wait_for_addresses(site, NAME, [other for other in site.hosts if other is not host])
        changed = time.monotonic()
        requests = requests_until(changed + TTL)
    failed = [request for request in requests if request.result != "ok"]
    late = [request for request in failed if request.began > changed + TTL]
    expect(not late, f"after the TTL, requests still fail: {late}")
    last = max((request.began for request in failed), default=cut)
    print(f"power cut of {host.name}: records changed after {changed - cut:.1f} s, last failure {last - cut:.1f} s")
    host.power_on()
    wait_for_addresses(site, NAME, site.hosts)


def hand_over(site: Site) -> None:
    """Names of others stay as they are, until the fix is followed."""
    for name in ("old", "www", "new", "*.preview"):
        add_route(site, f"{name}.example.com")
    add_route(site, "elsewhere.example.net")
    wait_for_addresses(site, "new.example.com", site.hosts)
    wait_for_addresses(site, "pr-1.preview.example.com", site.hosts)
    wait_for_explanation(site, "www.example.com", "it has a CNAME record")
    wait_for_explanation(site, "elsewhere.example.net", "has no zone for it")
    wait_for_problem(site, "old.example.com does not follow the nodes")
    expect(addresses(site, "old.example.com") == {"192.0.2.9"}, "a record without a mark has changed")
    status = " ".join(site.h1.wharfie("status", code=None).split())
    ((name, text),) = re.findall(r'set the TXT record (\S+) to ("\S+")', status)
    script = f"server 127.0.0.1\nupdate add {name} 5 TXT {text}\nsend\n"
    site.on_client("nsupdate", "-k", str(site.place / "acme.key"), stdin=script)
    wait_for_addresses(site, "old.example.com", site.hosts)


def check_bind(site: Site) -> None:
    key = site.write("acme.key", KEY_FILE.format(TSIG_SECRET))
    site.start_bind(OF_OTHERS)
    site.write("compose.yaml", {"name": "shop", "services": {"web": WEB}})
    site.h1.wharfie("up", "-d", "--wait")
    site.h1.wharfie("ingress", "init", "--publish-dns", f"rfc2136:{site.client}", "--dns-ttl", f"{TTL}s")
    wait_for_problem(site, "no node knows a public address")
    label_hosts(site)
    wait_for_problem(site, "its policy does not allow the update")
    site.h1.wharfie("ingress", "init", "--dns-credentials", str(key))
    wait_for_addresses(site, NAME, site.hosts)
    wait_for_explanation(site, NAME, f"is published with {site.h1.address}")

    drain_and_stop(site)
    # One of them is the publisher.
    for host in site.hosts:
        cut_power(site, host)

    h2 = site.hosts[1]
    h2.kill_agent()
    wait_for_problem(site, "h2 has been down")
    add_route(site, "later.example.org")
    wait_for_addresses(site, "later.example.org", [site.h1, site.hosts[2]])
    expect(h2.address in addresses(site, NAME), "a node was withdrawn although its proxy answers")
    h2.start_agent()

    hand_over(site)
    site.h1.wharfie("ingress", "init", "--dns-ttl", "1s")
    site.h1.wharfie("ingress", "rm", "later.example.org")
    wait_for_addresses(site, "later.example.org", [])
    expect(not site.records("_wharfie.later.example.org"), "the mark has stayed")
    wait_for_addresses(site, NAME, site.hosts)


def check_cloudflare(site: Site) -> None:
    def wait_for_records(name: str, expected: set[tuple[str, bool]]) -> None:
        def check() -> None:
            records = json.loads((site.place / "cloudflare.json").read_text())
            found = {(r["content"], r["proxied"]) for r in records if r["name"] == name and r["type"] == "A"}
            expect(found == expected, f"{name} has {found}")

        eventually(check)

    site.start("mocks", sys.executable, "-B", str(HERE / "mocks.py"), str(site.certificate), port=3128)
    for host in site.hosts:
        host.agent_variables = (f"SSL_CERT_FILE={site.certificate}",)
        host.kill_agent()
        host.start_agent()
    init = ("ingress", "init", "--publish-dns", f"cloudflare:https://{site.client}:8443/client/v4")
    token = ("--dns-credentials", str(site.write("token", "right-token\n")))
    expect("CF_DNS_API_TOKEN" in site.h1.wharfie(*init, code=2), "the missing token is not named")
    expect("between 60s" in site.h1.wharfie(*init, *token, "--dns-ttl", "5s", code=2), "the shortest TTL is not named")

    # All nodes are behind one router.
    site.write("router", "203.0.113.7")
    site.h1.wharfie(*init, *token)
    add_route(site, NAME)
    wait_for_problem(site, "429")
    wait_for_records(NAME, {("203.0.113.7", False)})
    site.write("router", "203.0.113.8")
    wait_for_records(NAME, {("203.0.113.8", False)})

    label_hosts(site)
    add_route(site, "proxied.example.org")
    wait_for_problem(site, "proxied.example.org does not follow the nodes")
    wait_for_records("proxied.example.org", {("192.0.2.9", True)})
    (mark,) = set(re.findall("wharfie=[0-9a-f]{16}", site.h1.wharfie("status", code=None)))
    record = {"posts": [{"type": "TXT", "name": "_wharfie.proxied.example.org", "content": mark}]}
    batch = "https://127.0.0.1:8443/client/v4/zones/a/dns_records/batch"
    site.on_client("curl", "-fsSk", "-H", "Authorization: Bearer right-token", "--json", json.dumps(record), batch)
    wait_for_records("proxied.example.org", {(host.address, True) for host in site.hosts})
    add_route(site, "a.hidden.example.org")
    wait_for_records("a.hidden.example.org", {(host.address, True) for host in site.hosts})
    site.hosts[2].power_off()
    wait_for_records(NAME, {(host.address, False) for host in site.hosts[:2]})
    expect("too early" not in site.log("mocks"), f"a request came before Retry-After:\n{site.log('mocks')}")


def check_command(site: Site) -> None:
    calls = site.place / "calls"
    program = site.write("publish", f'#!/bin/sh\n[ "$2" != mail.example.org. ] || exit 3\necho "$TOKEN $*" >>{calls}\n')
    program.chmod(0o755)
    calls.touch()

    def wait_for_call(*words: str) -> None:
        line = " ".join(("secret", *words))
        eventually(lambda: expect(calls.read_text().endswith(f"{line}\n"), f"no {line!r} in:\n{calls.read_text()}"))

    label_hosts(site)
    credentials = ("--dns-credentials", str(site.write("variables", "TOKEN=secret\n")))
    site.h1.wharfie("ingress", "init", "--publish-dns", f"command:{program}", "--dns-ttl", "1s", *credentials)
    add_route(site, NAME)
    first, second, third = (host.address for host in site.hosts)
    wait_for_call("claim", f"{NAME}.", "1", first, second, third)
    add_route(site, "mail.example.org")
    wait_for_problem(site, "mail.example.org does not follow the nodes")
    expect("--publish-dns none" in site.h1.wharfie("ingress", "release", code=1), "`release` names no way out")
    site.h1.wharfie("node", "rm", "h3")
    expect(calls.read_text().endswith(f"{first} {second}\n"), "the node was removed before its address")
    # Half of the cluster is enough.
    site.hosts[1].power_off()
    wait_for_call("publish", f"{NAME}.", "1", first)
