"""Certificates by DNS-01 at each kind of provider, and from an authority that is busy and issues them for seconds."""

import base64
import sys

from tests.ingress.site_lab import HERE, TSIG_SECRET, Site
from tests.lab import eventually, expect

KEY_FILE = 'key "acme" {{\n\talgorithm hmac-sha256;\n\tsecret "{}";\n}};\n'
COMMAND = """#!/bin/sh
[ "$1" = present ] && verb=add || verb=delete
printf 'server %s\\nupdate %s %s 5 TXT "%s"\\nsend\\n' "$SERVER" "$verb" "$2" "$3" |
    nsupdate -y "hmac-sha256:acme:$SECRET"
"""
ACCOUNT_KEY = base64.urlsafe_b64encode(b"the key of an account at the CA.").decode().rstrip("=")


def wait_for_certificates(site: Site, *hosts: str, port: int = 15000) -> None:
    """Adds routes, and waits until another node serves them, and no record is left."""
    roots = site.on_client("curl", "-sSk", f"https://127.0.0.1:{port}/roots/0")
    for host in hosts:
        site.h1.wharfie("ingress", "add", host.replace("*", "all"), host, "--to", "127.0.0.1:9")
    for host in hosts:
        site.wait_for(site.hosts[2], f"https://{host.replace('*', 'any')}/", 502, roots=roots)
    for host in hosts:
        name = f"_acme-challenge.{host.removeprefix('*.')}"
        eventually(lambda name=name: expect(not site.records(name), f"{name} stays"))


def wait_for_problem(site: Site, text: str) -> None:
    def check() -> None:
        status = site.h1.wharfie("status", code=None)
        expect(text in " ".join(status.split()), f"`status` does not say {text!r}:\n{status}")

    eventually(check)


def check(site: Site) -> None:
    def init(*options: str, credentials: str = "", code: int = 0) -> str:
        file = ["--acme-credentials", str(site.write("credentials", credentials))] if credentials else []
        return site.h1.wharfie("ingress", "init", *options, *file, code=code)

    site.write("acme.key", KEY_FILE.format(TSIG_SECRET))
    site.start_bind(
        "_acme-challenge.own CNAME own.cluster.example.net.\n_acme-challenge.alias CNAME alias.example.org.\n"
    )
    site.start("mocks", sys.executable, "-B", str(HERE / "mocks.py"), str(site.certificate), port=3128)
    for host in site.hosts:
        host.agent_variables = (f"HTTPS_PROXY=http://{site.client}:3128", f"SSL_CERT_FILE={site.certificate}")
        host.kill_agent()
        host.start_agent()
    init("--acme", "it@example.org", "--acme-server", site.start_pebble(), "--acme-roots", str(site.certificate))

    wrong = KEY_FILE.format(base64.b64encode(b"another key, of the same length.").decode())
    init("--acme-dns", f"rfc2136:{site.client}", "--acme-dns-resolver", site.client, credentials=wrong)
    site.h1.wharfie("ingress", "add", "all.a.example.org", "*.a.example.org", "--to", "127.0.0.1:9")
    wait_for_problem(site, "it does not accept the key")
    init(credentials=KEY_FILE.format(TSIG_SECRET))
    wait_for_certificates(site, "*.a.example.org", "a.example.org")
    expect("Proxy CONNECT" in site.log("mocks"), "the agent does not use HTTPS_PROXY")

    expect("CF_DNS_API_TOKEN" in init("--acme-dns", "cloudflare", code=2), "the missing token is not named")
    init("--acme-dns", f"cloudflare:https://{site.client}:8443/client/v4", credentials="wrong-token\n")
    site.h1.wharfie("ingress", "add", "all.cf.example.org", "*.cf.example.org", "--to", "127.0.0.1:9")
    wait_for_problem(site, "Invalid access token (code 9109)")
    init(credentials="CF_DNS_API_TOKEN=right-token\r\n")
    wait_for_certificates(site, "*.cf.example.org")
    wait_for_certificates(site, "*.alias.example.com")
    log = site.log("mocks")
    expect(" 429" in log and "page=3" in log and log.count("Cloudflare DELETE") == 2, f"Cloudflare has seen:\n{log}")

    program = site.write("records", COMMAND)
    program.chmod(0o755)
    init("--acme-dns", f"command:{program}", credentials=f"SERVER={site.client}\nSECRET={TSIG_SECRET}\n")
    wait_for_certificates(site, "*.command.example.org")

    site.h1.wharfie("director", "init", "--zone", "cluster.example.net", "--page", "0")
    init("--acme-dns", "zone")
    wait_for_certificates(site, "*.own.example.com", "own.example.com")
    failed = site.log("pebble14000").count("set INVALID")
    expect(failed == 0, f"the authority was asked {failed} times before it could find the record")

    for route in site.h1.listing("ingress", "ls"):
        site.h1.wharfie("ingress", "rm", route["Name"])
    keys = {"externalAccountBindingRequired": True, "externalAccountMACKeys": {"kid-1": ACCOUNT_KEY}}
    site.start_pebble(14001, certificateValidityPeriod=12, **keys)
    server = ("--acme-server", f"https://{site.client}:14100/dir", "--acme-roots", str(site.certificate))
    credentials = f"ACME_EAB_HMAC={ACCOUNT_KEY}\nRFC2136_TSIG_KEY=acme\nRFC2136_TSIG_SECRET={TSIG_SECRET}\n"
    init(*server, "--acme-eab", "kid-1", "--acme-dns", f"rfc2136:{site.client}", credentials=credentials)
    site.h1.wharfie("ingress", "add", "short", "short.example.org", "--to", "127.0.0.1:9")
    eventually(lambda: expect(site.log("pebble14001").count("Issued certificate") > 5, "no sixth certificate"))
    log = site.log("mocks")
    orders = log[log.index("Balancer") :].partition("/certZ")[0].count("/order-plz 201")
    expect(" 503" in log and orders == 1, f"a busy authority has cost an order:\n{log}")
    expect("too early" not in log, f"a request came before Retry-After:\n{log}")
