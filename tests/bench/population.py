"""Fills a cluster with objects of every kind, and writes the files that the rows use."""

import json
import shutil
from concurrent.futures import ThreadPoolExecutor

from tests.bench.deploys import REGISTRY, start_registries
from tests.lab import eventually
from tests.lab.inbox import Inbox
from tests.lab.repository import Repository
from tests.scale.cluster import REAL_ENGINES, Cluster, route, service

ON_REAL_ENGINES = "engine.labels.kind != stand-in"
ON_FIRST = "node.hostname == h1"
VOLUMES_AT_A_TIME = 10


def idle(*constraints: str, **attributes: object) -> dict[str, object]:
    return service("app", 1, *constraints) | attributes


def write_projects(cluster: Cluster, count: int) -> None:
    """`app` has one of everything, and a task on each real Engine. `data` has `count` volumes with a standby."""
    project = cluster.lab.project
    backup = {"to": str(cluster.lab.directory / "repository"), "same-host": True, "schedule": "@yearly"}
    web = service("app", 2, ON_REAL_ENGINES) | route("app")
    web |= {"environment": ["FLAG"], "ports": ["8080:80"]}
    app = {
        "web": web,
        "all": idle(deploy={"mode": "global", "placement": {"constraints": [ON_REAL_ENGINES]}}),
        "db": idle(ON_REAL_ENGINES, volumes=["db:/data"], **{"x-wharfie": {"standby": 1}}),
        "tick": idle(ON_REAL_ENGINES, command="echo tick", **{"x-wharfie": {"schedule": "@yearly"}}),
        "chatty": idle(ON_FIRST, command=["sh", "-c", "while sleep 0.2; do echo line; done"]),
    }
    built = {"build": ".", "image": f"{REGISTRY}/built", "develop": {"watch": [{"path": "www", "action": "rebuild"}]}}
    updated = {"image": f"{REGISTRY}/updated", "x-wharfie": {"updates": "notify"}}
    guarded = {"secrets": ["key"], "volumes": ["./new:/new:ro", "data:/data"]}
    guarded["x-wharfie"] = {"firewall": {"ingress": [{"ports": [80]}]}}
    files = {
        "compose.yaml": {"name": "app", "services": app, "volumes": {"db": {}}},
        "built.yaml": {"name": "built", "services": {"web": idle(ON_FIRST, **built)}},
        "target.yaml": {"name": "target", "services": {"web": idle(ON_FIRST)}},
        "updated.yaml": {"name": "updated", "services": {"web": idle(ON_FIRST, **updated)}},
        "once.yaml": {"name": "once", "services": {"web": idle(ON_FIRST, command="sleep 2", volumes=["/data"])}},
        "guarded.yaml": {
            "name": "guarded",
            "services": {"web": idle(ON_REAL_ENGINES, **guarded)},
            "secrets": {"key": {"file": "Dockerfile"}},
            "volumes": {"data": {}},
        },
        "saved.yaml": {
            "name": "saved",
            "services": {"db": idle(ON_REAL_ENGINES, volumes=["db:/data"])},
            "volumes": {"db": {"x-wharfie": {"backup": backup}}},
        },
    }
    for name, content in files.items():
        (project / name).write_text(json.dumps(content))
    (project / "www").mkdir()
    (project / "Dockerfile").write_text("FROM busybox\nEXPOSE 80\n")
    (project / "new").mkdir()
    shutil.copy(project / "Dockerfile", project / "new")
    # Their copies would take the processors that all hosts share.
    copied = {"x-wharfie": {"standby": 1, "every": "1h"}, "network_mode": "none"}
    services = {f"d{n}": idle(ON_REAL_ENGINES, volumes=[f"v{n}:/data"], **copied) for n in range(count)}
    data = {"name": "data", "services": services, "volumes": {f"v{n}": {} for n in range(count)}}
    (project / "data.yaml").write_text(json.dumps(data))
    yearly = {"x-wharfie": {"schedule": "@yearly"}, "network_mode": "none"}
    jobs = {"name": "jobs", "services": {f"j{n}": idle(ON_REAL_ENGINES, **yearly) for n in range(count)}}
    (project / "jobs.yaml").write_text(json.dumps(jobs))


def populate(cluster: Cluster, count: int) -> dict[str, str]:
    """Adds `count` objects of each kind. Returns the variables of the rows."""
    lab, host = cluster.lab, cluster.first
    start_registries(lab, list(lab.hosts.values())[:REAL_ENGINES])
    write_projects(cluster, count)
    # All agents share the processors, and would take each other for dead if the first copies began together.
    for first in range(0, count, VOLUMES_AT_A_TIME):
        host.wharfie("-f", "data.yaml", "up", "-d", *(f"d{first + n}" for n in range(VOLUMES_AT_A_TIME)))
    for file in ("compose.yaml", "jobs.yaml"):
        host.wharfie("-f", file, "up", "-d")
    cluster.add_stacks(count)

    def add(number: int) -> None:
        host.wharfie("secret", "create", f"secret{number}", "--random", "32")
        host.wharfie("config", "create", f"config{number}", "Dockerfile")
        host.wharfie("user", "add", f"user{number}", "--role", "viewer")
        host.wharfie("token", "create", f"user{number}")

    with ThreadPoolExecutor(2) as pool:
        list(pool.map(add, range(count)))
    repository = Repository(lab, lab.directory / "followed")
    repository.commit("first", {"compose.yaml": json.dumps({"services": {"web": idle(ON_FIRST)}})})
    cluster.wait_until_well()
    eventually(lambda: host.wharfie("volume", "snapshot", "app_db"))
    return {"REPOSITORY": repository.serve(), "INBOX": Inbox(lab, 9100).url, "REGISTRY": REGISTRY, "LAN": host.address}
