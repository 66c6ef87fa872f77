"""examples/homelab moves from Traefik to Wharfie with one command."""

import shutil

from tests.ingress.site_lab import HERE, TSIG_SECRET, Site
from tests.lab import LabHost, eventually, expect

WIKI = "https://wiki.home.example.org"


def start(site: Site) -> str:
    """Starts the example as its README says. Returns the root of its certificates."""
    site.start_bind()
    variables = {
        "DOMAIN": "home.example.org",
        "ACME_EMAIL": "it@example.org",
        "ACME_SERVER": site.start_pebble(),
        "NAMESERVER": f"{site.client}:53",
        "TSIG_SECRET": TSIG_SECRET,
        "COOKIE_SECRET": "0123456789abcdef" * 2,
        "DOCKER_SOCKET": site.h1.engine.removeprefix("unix://"),
    }
    shutil.copytree(HERE.parents[1] / "examples/homelab", site.place, dirs_exist_ok=True)
    site.load_image("traefik:v3", "traefik")
    site.load_image("quay.io/oauth2-proxy/oauth2-proxy:v7.15.1", "oauth2-proxy")
    site.load_image("traefik/whoami", "task.py")
    quick = {"LEGO_CA_CERTIFICATES": "/pebble.pem", "RFC2136_POLLING_INTERVAL": "1"}
    task = {"volumes": ["/usr:/usr:ro"], "init": True}
    overrides = {
        "proxy": {
            "traefik": {"environment": quick, "volumes": [f"{site.certificate}:/pebble.pem:ro"], "dns": [site.client]}
        },
        "apps": {"wiki": task, "home": task},
    }
    site.h1.run("docker", "network", "create", "proxy")
    for project, services in overrides.items():
        site.write(f"{project}/.env", "".join(f"{name}={value}\n" for name, value in variables.items()))
        site.write(f"{project}/compose.override.yaml", {"services": services})
        site.compose(project, "up", "-d")
    return site.on_client("curl", "-sSk", "https://127.0.0.1:15000/roots/0")


def check_sites(site: Site, host: LabHost, roots: str) -> str:
    """Returns the fingerprint of the certificate."""
    for name in ("home", "media"):
        answer = site.wait_for(host, f"https://{name}.home.example.org/", 200, roots=roots)
        expect(answer["headers"]["strict-transport-security"] == ["max-age=31536000"], f"{name}: {answer}")
    redirect = site.ask(host, "http://wiki.home.example.org/a?b")
    expect((redirect["status"], redirect["headers"]["location"]) == (301, [f"{WIKI}/a?b"]), f"no redirect: {redirect}")
    page = site.wait_for(host, f"{WIKI}/a", 401, headers={"X-Auth-Request-User": "root"})
    expect('name="password"' in page["body"], f"a stranger gets no page for signing in: {page}")
    form = {"method": "POST", "headers": {"Content-Type": "application/x-www-form-urlencoded"}}
    site.wait_for(host, f"{WIKI}/oauth2/sign_in", 401, body="username=ann&password=wrong", **form)
    login = site.wait_for(host, f"{WIKI}/oauth2/sign_in", 302, body="username=ann&password=test", **form)
    headers = {"Cookie": login["headers"]["set-cookie"][-1].split(";")[0], "X-Auth-Request-User": "root"}
    inside = site.wait_for(host, f"{WIKI}/a", 200, headers=headers)
    expect(inside["body"]["headers"]["x-auth-request-user"] == ["ann"], f"the wiki sees {inside['body']}")
    return inside["certificate"]


def check(site: Site) -> None:
    h1, h2, h3 = site.hosts
    roots = start(site)
    certificate = check_sites(site, h1, roots)
    before = {container.id for container in h1.containers() if container.service != "traefik"}

    preview = h1.wharfie("ingress", "import", "--dry-run")
    expect("Cannot take over" not in preview and TSIG_SECRET not in preview, preview)
    expect(len(h1.containers()) == len(before) + 1, "a dry run has stopped Traefik")
    print(h1.wharfie("ingress", "import"), flush=True)
    expect({container.id for container in h1.containers()} == before, f"the containers are {h1.containers()}")
    for host in site.hosts:
        expect(check_sites(site, host, roots) == certificate, f"{host.name} has another certificate than Traefik")
    eventually(lambda: h2.wharfie("status"))

    # Only the cluster's own port is open between the hosts.
    h1.run("nft", "add table ip wall; add chain ip wall in { type filter hook input priority 0; }")
    h1.run("nft", f"add rule ip wall in ip saddr {{ {h2.address}, {h3.address} }} meta l4proto tcp drop")
    check_sites(site, h2, roots)
    h1.run("nft", "delete table ip wall")

    h2.wharfie("ingress", "renew", "*.home.example.org")
    eventually(lambda: expect(check_sites(site, h3, roots) != certificate, "the certificate is still Traefik's"))
    eventually(lambda: expect(not site.records("_acme-challenge.home.example.org"), "the record stays"))
    issued = site.log("pebble14000").count("Issued certificate")
    expect(issued == 2, f"the wildcard covers all names, but there are {issued} certificates")

    h1.wharfie("-p", "proxy", "stop", "oauth")
    for host in site.hosts:
        site.wait_for(host, f"{WIKI}/a", 500)
