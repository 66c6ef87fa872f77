"""Takes over a Traefik whose DNS provider is not built in, and goes on ordering with the real lego."""

import json
import sys
import time

from tests.ingress.certificates import ACCOUNT_KEY, wait_for_certificates, wait_for_problem
from tests.ingress.site_lab import HERE, TSIG_SECRET, Site
from tests.lab import eventually, expect

PUBLIC, PRIVATE = "https://app.example.org/", "https://wiki.example.com/"


def start_traefik(site: Site, server: str) -> None:
    resolver = {
        "email": "it@example.org",
        "caserver": server,
        "storage": "/acme.json",
        "dnschallenge.provider": "httpreq",
        "dnschallenge.resolvers": f"{site.client}:53",
        "dnschallenge.propagation.disablechecks": "true",
    }
    traefik = {
        "image": "traefik:v3",
        "command": [
            "--global.checknewversion=false",
            "--providers.docker.exposedbydefault=false",
            "--entrypoints.web.address=:80",
            "--entrypoints.websecure.address=:443",
            *(f"--certificatesresolvers.dns.acme.{name}={value}" for name, value in resolver.items()),
        ],
        "environment": {
            "HTTPREQ_ENDPOINT": f"http://{site.client}:8053",
            "HTTPREQ_USERNAME": "ann",
            "HTTPREQ_PASSWORD_FILE": "/password",
            "HTTPREQ_POLLING_INTERVAL": "1",
            "LEGO_CA_CERTIFICATES": "/pebble.pem",
        },
        "ports": ["80:80", "443:443"],
        "volumes": [
            f"{site.h1.engine.removeprefix('unix://')}:/var/run/docker.sock",
            f"{site.certificate}:/pebble.pem:ro",
            f"{site.write('password', 'right-password' + chr(10))}:/password:ro",
        ],
    }
    labels = [
        "traefik.enable=true",
        "traefik.http.services.app.loadbalancer.server.port=80",
        "traefik.http.routers.app.rule=Host(`app.example.org`)",
        "traefik.http.routers.app.tls.certresolver=dns",
        "traefik.http.routers.wiki.rule=Host(`wiki.example.com`)",
        "traefik.http.routers.wiki.tls=true",
    ]
    app = {"image": "task", "volumes": ["/usr:/usr:ro"], "init": True, "labels": labels}
    site.load_image("task", "task.py")
    site.load_image("traefik:v3", "traefik")
    site.h1.run("docker", "network", "create", "proxy")
    for project, services in {"apps": {"app": app}, "front": {"traefik": traefik}}.items():
        network = {"default": {"name": "proxy", "external": True}}
        site.write(f"{project}/compose.yaml", {"services": services, "networks": network})
        site.compose(project, "up", "-d")


def check_switch(site: Site) -> None:
    """A router without a resolver has its certificate before Traefik gets the signal to stop."""
    h1 = site.h1
    (traefik,) = (container for container in h1.containers() if container.service == "traefik")
    print(h1.wharfie("ingress", "import"), flush=True)
    filters = ("--filter=event=kill", f"--filter=container={traefik.id}")
    # The client would round `--until=0s` down to a whole second.
    period = ("--since=1", f"--until={time.time():.9f}")
    signals = h1.run("docker", "events", *period, *filters, "--format={{.TimeNano}}").split()
    (version,) = json.loads(h1.wharfie("secret", "history", "--format", "json", "certificate.for:wiki.example.com"))
    expect(version["time"] <= int(signals[0]) / 1e6, f"the certificate is {version}, and Traefik stops at {signals}")
    answer = site.ask(h1, PRIVATE, roots=h1.wharfie("ingress", "ca"))
    expect("certificate" in answer, f"the first request after the switch gets {answer}")


def check(site: Site) -> None:
    def init(*options: str, credentials: str = "", code: int = 0) -> str:
        file = ["--acme-credentials", str(site.write("credentials", credentials))] if credentials else []
        return site.h1.wharfie("ingress", "init", *options, *file, code=code)

    h1, h2, h3 = site.hosts
    site.start_bind()
    site.start("records", sys.executable, "-B", str(HERE / "records_api.py"), TSIG_SECRET, port=8053)
    start_traefik(site, site.start_pebble())
    roots = site.on_client("curl", "-sSk", "https://127.0.0.1:15000/roots/0")
    first = site.wait_for(h1, PUBLIC, 200, roots=roots)["certificate"]

    site.write("traefik.yml", "entryPoints:\n  web:\n    address: ':80' x\n")
    refusal = h1.wharfie("ingress", "import", "traefik.yml", code=2)
    expect("traefik.yml: line 3" in " ".join(refusal.split()), f"the line is not named: {refusal}")

    check_switch(site)
    h2.wharfie("ingress", "renew", "app.example.org")
    eventually(lambda: expect(site.wait_for(h3, PUBLIC, 200, roots=roots)["certificate"] != first, "no renewal"))
    accounts = site.log("pebble14000").count("accounts in memory")
    wait_for_certificates(site, "*.a.example.org", "a.example.org")
    expect(site.log("pebble14000").count("accounts in memory") == accounts, "lego has created another account")

    login = f"HTTPREQ_ENDPOINT=http://{site.client}:8053\nHTTPREQ_USERNAME=ann\nHTTPREQ_PASSWORD=wrong-password\n"
    init(credentials=login)
    h1.wharfie("ingress", "add", "b", "b.example.org", "--to", "127.0.0.1:9")
    wait_for_problem(site, "unknown login ann:***")
    expect("no DNS provider" in init("--acme-dns", "lego:nothing", code=2), "an unknown provider is accepted")

    keys = {"externalAccountBindingRequired": True, "externalAccountMACKeys": {"kid-1": ACCOUNT_KEY}}
    server = ("--acme-server", site.start_pebble(14001, **keys), "--acme-roots", str(site.certificate))
    variables = {"NAMESERVER": site.client, "TSIG_KEY": "acme", "TSIG_SECRET": TSIG_SECRET}
    variables |= {"TSIG_ALGORITHM": "hmac-sha256.", "POLLING_INTERVAL": "1"}
    lines = "".join(f"RFC2136_{name}={value}\n" for name, value in variables.items())
    init(
        *server, "--acme-eab", "kid-1", "--acme-dns", "lego:rfc2136", credentials=f"{lines}ACME_EAB_HMAC={ACCOUNT_KEY}"
    )
    wait_for_certificates(site, "*.c.example.org", port=15001)
    eventually(lambda: expect(not [f for host in site.hosts for f in host.memory.glob("*.lego")], "lego's files stay"))
