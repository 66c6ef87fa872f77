"""Asks a real Caddy, switches on its labels, and expects the same answers from every node, also at the task."""

import json
import re
from dataclasses import dataclass, field
from typing import Any

from tests.ingress.site_lab import PEERS, Site
from tests.lab import LabHost, expect, run

BASE = """
{
	admin off
}

(login) {
	basic_auth {args[:]} {
		ann {$HASH}
	}
}

(lan) {
	@outside not remote_ip {args[0]}
	abort @outside
}

(around) {
	handle /in/* {
		{block}
	}
}

(named) {
	{blocks.first}
	{blocks.second}
}

http://wiki.example.org {
	import login *
}

http://merged.example.org {
	request_header -X-User
	header X-From "the base file" # with a comment
	handle /admin/* {
		import login
	}
}

http://own.example.org, http://own2.example.org {
	respond /closed 410
	reverse_proxy app:80
}
"""
# The labels of each service, as sites or snippets with their directives.
PROXY = {"(sso)": "forward_auth=authelia:80; forward_auth.uri=/api/authz?a; forward_auth.copy_headers=Remote-User"}
APP = {
    "wiki": "",
    "merged": "handle=/admin/*; handle.reverse_proxy={{upstreams 80}}",
    "sso": "import=sso; rewrite=/old /new?a=1&{query}",
    "near": "import=lan private_ranges",
    "far": "import=lan 192.0.2.0/24; respond=hello",
    "part": "import=login /private/*",
    "below": "rewrite=* /app{uri}; import=login /app/admin*",
    "fixed": "rewrite_0=/a /b; rewrite_1=/b /admin/c?; rewrite_2=/q ?x=1; rewrite_3=/s/* {path}/",
    "first": "rewrite_0=/a /admin/a; rewrite_1=/admin/* /public; import=login /admin/*",
    "single": "rewrite=/index.html",
    "steps": "route.0_rewrite=/a /b; route.1_redir=/b /c?{query}; route.2_rewrite=/d /e",
    "inner": "handle_path=/api/*; handle_path.rewrite=* /v2{path}; handle_path.respond=/v2/internal/* 403",
    "errors": 'error_0=/a 404; error_1=/b "No way" 403; error_2=/c broken; respond=/a hello',
    "passed": "import=around; import.respond=410",
    "parts": "import=named; import.first.respond=/a 410; import.unused.respond=/b 410",
    "small": "request_body.max_size=1kB; request_body_1=/tiny; request_body_1.max_size=10",
    "shared": "rewrite=/api/old /api/new; request_body.max_size=10; respond=/api/secret 403; header=X-App yes",
}
API = {"shared": "reverse_proxy=/api/* {{upstreams 80}}"}
PATHS = {
    "wiki own own2 sso near far single": "/ /closed /old /old?b=2",
    "merged": "/ /admin/x /ADMIN/x",
    "part": "/ /private/x /private%2Fx //private/x",
    "below": "/ /x?y=1 /admin /Admin/x /app/admin /a%20b",
    "fixed": "/a /a?k=v /b?k=v /q?k=v /s/t?k=v /other",
    "errors parts": "/a /b /c /d",
    "passed": "/ /in/x",
    "first": "/a /admin/x /b",
    "steps": "/a?k=v /b?k=v /d /f",
    "inner": "/api/x?k=v /api/internal/x /internal/x",
    "shared": "/ /api/x /api/old /api/secret",
}


@dataclass
class Block:
    """The lines of a Caddyfile's block, by their words."""

    lines: dict[str, "Block"] = field(default_factory=dict)

    def add(self, line: str) -> "Block":
        return self.lines.setdefault(line, Block())

    def text(self) -> str:
        return "".join(
            f"{line} {{\n{block.text()}}}\n" if block.lines else f"{line}\n" for line, block in self.lines.items()
        )


def labels_of(blocks: dict[str, str], *, has_default: bool = False) -> dict[str, str]:
    labels = {}
    for number, (name, directives) in enumerate(blocks.items()):
        labels[f"caddy_{number}"] = name if name.startswith("(") else f"http://{name}.example.org"
        lines = [*filter(None, directives.split("; ")), *(["reverse_proxy={{upstreams 80}}"] if has_default else [])]
        labels |= {f"caddy_{number}.{key}": value for key, _, value in (line.partition("=") for line in lines)}
    return labels


def merged_caddyfile(services: dict[str, dict[str, str]]) -> str:
    """Does the work of caddy-docker-proxy: lines with the same words share their block."""
    top = Block()
    opened = [top]
    for line in filter(None, (line.partition(" #")[0].strip() for line in BASE.splitlines())):
        if line == "}":
            opened.pop()
        elif line.endswith("{"):
            opened.append(opened[-1].add(line.removesuffix("{").strip()))
        else:
            opened[-1].add(line)
    for service, labels in services.items():
        for label in sorted(labels):
            block, keys = top, label.split(".")
            for depth, key in enumerate(keys):
                value = labels.get(".".join(keys[: depth + 1]), "").replace("{{upstreams 80}}", f"{service}:80")
                name = re.sub(r"^\d+_|_\d+$", "", key) if depth else ""
                block = block.add(f"{name} {value}".strip())
    # Caddy needs a snippet before its first use.
    top.lines = dict(sorted(top.lines.items(), key=lambda item: item[0].startswith("http")))
    return top.text()


def start_caddy(site: Site) -> None:
    labels = {"app": labels_of(APP, has_default=True), "api": labels_of(API), "caddy": labels_of(PROXY)}
    site.write("etc/Caddyfile", BASE)
    site.write("etc/merged", merged_caddyfile(labels))
    site.load_image("task", "task.py")
    site.load_image("lucaslorentz/caddy-docker-proxy", "caddy")
    site.h1.run("docker", "network", "create", "proxy")
    hashed = run([str(PEERS / "bin/caddy"), "hash-password", "--bcrypt-cost", "4", "--plaintext", "test"]).strip()
    task = {"image": "task", "volumes": ["/usr:/usr:ro"], "networks": ["proxy"], "init": True}
    apps = {
        name: {**task, "command": ["--name", name], "labels": labels.get(name, {})}
        for name in ("app", "api", "authelia")
    }
    caddy = {
        "image": "lucaslorentz/caddy-docker-proxy",
        "command": ["run", "--adapter", "caddyfile", "--config", "/etc/caddy/merged"],
        "environment": {"CADDY_DOCKER_CADDYFILE_PATH": "/etc/caddy/Caddyfile", "HASH": hashed.replace("$", "$$")},
        "volumes": [f"{site.place}/etc:/etc/caddy:ro"],
        "labels": labels["caddy"],
        "networks": ["proxy"],
        "ports": ["80:80"],
    }
    for name, services in {"apps": apps, "front": {"caddy": caddy}}.items():
        site.write(f"{name}/compose.yaml", {"services": services, "networks": {"proxy": {"external": True}}})
    site.h1.wharfie("-f", "apps/compose.yaml", "up", "-d")
    site.compose("front", "up", "-d")


def requests() -> list[dict[str, Any]]:
    users = ({"X-User": "root"}, {"Authorization": "Basic YW5uOnRlc3Q=", "Cookie": "session=ann"})
    pages = [
        {"url": f"http://{name}.example.org{path}", "headers": headers}
        for names, paths in PATHS.items()
        for name in names.split()
        for path in paths.split()
        for headers in users
    ]
    places = ("small.example.org/", "small.example.org/tiny", "shared.example.org/api/x")
    sizes = (10, 11, 1_000, 1_001)
    return pages + [{"url": f"http://{at}", "method": "POST", "body": "x" * size} for at in places for size in sizes]


def comparable(answer: dict[str, Any]) -> dict[str, Any]:
    """The parts of an answer that directives decide. Where Caddy closes the connection, Wharfie answers 403."""
    if "error" in answer:
        return {"status": 403, "headers": {}, "task": None}
    names = ("location", "x-from", "x-app")
    seen = answer["body"] if isinstance(answer["body"], dict) else None
    if seen:
        passed = ("host", "x-user", "remote-user", "authorization", "x-forwarded-uri")
        seen = {**seen, "headers": {name: seen["headers"].get(name) for name in passed}}
    headers = {name: answer["headers"][name] for name in names if name in answer["headers"]}
    return {"status": answer["status"], "headers": headers, "task": seen}


def check(site: Site) -> None:
    h1 = site.h1
    start_caddy(site)

    def wait_until_served(host: LabHost) -> None:
        for url in ("http://shared.example.org/api/x", "http://sso.example.org/"):
            site.wait_for(host, url, 200, headers={"Cookie": "session=ann"})

    wait_until_served(h1)
    asked = requests()
    expected = [comparable(answer) for answer in site.ask_all(h1, asked)]
    statuses = {answer["status"] for answer in expected}
    expect(statuses == {200, 302, 401, 403, 404, 410, 413, 500}, f"Caddy answers with {statuses}")

    site.compose("front", "stop")
    site.write("etc/Caddyfile", BASE + "import more/*\n")
    refusal = " ".join(h1.wharfie("ingress", "init", "--labels", "caddy", code=1).split())
    line = BASE.count("\n") + 1
    expect(f"/etc/caddy/Caddyfile: line {line}: import" in refusal, f"the line is not named: {refusal}")
    site.write("etc/Caddyfile", BASE)
    h1.wharfie("ingress", "init", "--labels", "caddy")
    site.compose("front", "rm", "-f")
    for host in site.hosts:
        wait_until_served(host)
        answers = map(comparable, site.ask_all(host, asked))
        lines = [
            f"{request}\n  Caddy:   {json.dumps(theirs)}\n  Wharfie: {json.dumps(ours)}"
            for request, theirs, ours in zip(asked, expected, answers, strict=True)
            if theirs != ours
        ]
        expect(not lines, f"{len(lines)} of {len(asked)} answers of {host.name} differ:\n" + "\n".join(lines))
    print(f"{len(asked)} requests get the same answers from Caddy and from Wharfie", flush=True)
