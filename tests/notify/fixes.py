"""The table of fixes. Each function has the name of a code, provokes it, and does what its fix says.

All must be well afterwards. A test of `wharfie-core` fails if a code has no function here.
"""

import json
import os
import re
import shlex
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

from tests.lab import Lab, LabHost, eventually, expect, name_of, run
from tests.lab.inbox import Inbox
from tests.lab.repository import Repository, client_address, serve
from tests.notify.case import Case

STEPS: dict[str, Callable[[Lab], None]] = {}
CRASH = {"command": ["sh", "-c", "echo no config; exit 3"]}
SERVER = {"command": ["sh", "-c", "mkdir -p /w; echo ok >/w/index.html; exec httpd -f -h /w"]}
DATA = {
    "pull_policy": "never",
    "volumes": ["data:/data"],
    "network_mode": "none",
    "command": ["sh", "-c", "touch /data/first; exec sleep infinity"],
}
IMAGE = "127.0.0.1:5000/app:1"
UPDATED = {
    "image": IMAGE,
    "healthcheck": {"test": "! grep -q bad /version", "interval": "1s", "retries": 1},
    "x-wharfie": {"updates": {"schedule": "@every 2s", "mode": "auto"}},
}


def row(provoke_and_fix: Callable[[Case], None]) -> Callable[[Case], None]:
    code = name_of(provoke_and_fix)

    def step(lab: Lab) -> None:
        case = Case(lab, code)
        provoke_and_fix(case)
        expect(case.fix, f"{code} has not appeared")
        case.wait_until_well()

    STEPS[code] = step
    return provoke_and_fix


def route(**settings: object) -> dict[str, Any]:
    return {"x-wharfie": {"ingress": {"host": "shop.lan", "port": 80, **settings}}}


def volume(**settings: object) -> dict[str, Any]:
    return {"volumes": {"data": {"x-wharfie": settings}}}


def drop(host: LabHost, packets: str) -> None:
    chain = f"type filter hook input priority -300; {packets} drop;"
    host.run("nft", "-f", "-", stdin=f"table ip cut {{ chain input {{ {chain} }}; }}")


def heal(host: LabHost) -> None:
    host.run("nft", "delete", "table", "ip", "cut")


def wait_for_task(host: LabHost) -> None:
    eventually(lambda: expect(host.containers(), f"{host.name} runs no task"))


def fill_state_disk(case: Case, free: int) -> Path:
    case.lab.limit_state_disk("h1", "64m")
    (host,) = case.start()
    case.up({})
    filler, disk = host.disk / "state/filler", os.statvfs(host.disk / "state")
    blocks = (disk.f_bavail * disk.f_frsize - free) // 4096
    # The agent may take some of the space meanwhile.
    run(["dd", "if=/dev/zero", f"of={filler}", "bs=4096", f"count={blocks}"], code=None)
    return filler


def prepare_backup(case: Case, **settings: object) -> LabHost:
    (host,) = case.start()
    case.write(DATA | settings, volume(backup={"to": str(case.lab.directory / "storage"), "same-host": True}))
    (case.lab.project / "sheet").write_text(host.wharfie("volume", "setup-backups"))
    return host


def follow_repository(case: Case) -> Repository:
    (host,) = case.start()
    repository = Repository(case.lab, case.lab.directory / "shop")
    repository.commit("First", {"compose.yaml": case.compose({})})
    host.wharfie("git", "add", "shop", repository.serve(), "--every", "24h")
    return repository


def start_registry(case: Case) -> Callable[[], None]:
    """Returns a function that ends it."""
    storage = {"filesystem": {"rootdirectory": str(case.lab.directory / "registry")}}
    file = case.lab.directory / "registry.yaml"
    file.write_text(json.dumps({"version": 0.1, "http": {"addr": "127.0.0.1:5000"}, "storage": storage}))
    return serve(case.lab, "h1", 5000, "docker-registry", "serve", str(file)).terminate


def publish(host: LabHost, version: str) -> None:
    host.run("docker", "build", "--tag", IMAGE + version, "-", stdin=f"FROM busybox\nRUN echo {version} >/version\n")
    host.run("docker", "tag", IMAGE + version, IMAGE)
    host.run("docker", "push", IMAGE)
    host.run("docker", "rmi", IMAGE, IMAGE + version)


@row
def node_down(case: Case) -> None:
    _, h2, _ = case.start(3)
    h2.power_off()
    case.appears()
    case.follow("node rm")


@row
def engine_down(case: Case) -> None:
    case.start(2)
    run(case.lab.command("stop-engine", "h2"))
    case.appears()
    case.advises("`systemctl start docker` on h2")
    run(case.lab.command("start-engine", "h2"))


@row
def store_unwritable(case: Case) -> None:
    filler = fill_state_disk(case, free=0)
    case.up({"environment": {"LARGE": "x" * 100_000}}, code=1)
    case.appears()
    case.advises("free some space")
    filler.unlink()


@row
def disk_nearly_full(case: Case) -> None:
    filler = fill_state_disk(case, free=2 << 20)
    case.appears()
    case.follow("image prune")
    (command,) = (part for part in case.fix.split("`") if part.startswith("du "))
    expect(str(filler.parent) in case.lab.hosts["h1"].run(*command.split()), f"`{command}` misses the cause")
    filler.unlink()


@row
def clock_skew(case: Case) -> None:
    _, h2 = case.start(2)
    (library,) = Path("/usr/lib").glob("*/faketime/libfaketime.so.1")
    h2.kill_agent()
    h2.agent_variables = (f"LD_PRELOAD={library}", "FAKETIME=+30s", "FAKETIME_DONT_FAKE_MONOTONIC=1")
    h2.start_agent()
    case.appears()
    case.advises("timedatectl set-ntp true")
    h2.kill_agent()
    h2.agent_variables = ()
    h2.start_agent()


@row
def network_fault(case: Case) -> None:
    (host,) = case.start()
    case.up(SERVER | route())
    host.power_off()
    run(case.lab.command("power-on", "h1"))
    other = serve(case.lab, "h1", 80, sys.executable, "-m", "http.server", "80")
    host.start_agent()
    case.appears()
    case.advises("remove that cause")
    other.terminate()


@row
def path_broken(case: Case) -> None:
    h1, h2 = case.start(2)
    case.up({"deploy": {"mode": "global"}})
    drop(h2, f"ip saddr {h1.address} udp dport 4790")
    case.appears()
    case.advises("allow 4790/udp")
    heal(h2)


@row
def boot_failed(case: Case) -> None:
    case.lab.create([], 1)
    host, file = case.lab.hosts["h1"], case.lab.directory / "stacks/shop.yaml"
    file.parent.mkdir()
    file.write_text("services: [")
    host.agent_options = ("--stacks-dir", str(file.parent))
    host.start_agent()
    case.appears()
    case.advises("correct the file")
    file.write_text(case.compose({}))
    wait_for_task(host)


@row
def edit_overwritten(case: Case) -> None:
    h1, h2 = case.start(2)
    case.up({"network_mode": "none"})
    drop(h1, f"ip saddr {h2.address}")
    drop(h2, f"ip saddr {h1.address}")
    for host, replicas in (h1, 2), (h2, 3):
        eventually(lambda host=host: expect("down" in host.wharfie("node", "ls"), "the other node is up"))
        host.wharfie("scale", f"app={replicas}", code=None)
    heal(h1)
    heal(h2)
    case.appears()
    case.follow("ack")


@row
def failover(case: Case) -> None:
    h1, h2, _ = case.start(3)
    case.up(DATA, volume(standby=1, every="5s", failover="auto"))
    case.wait_until_well()
    h1.wharfie("exec", "-T", "app", "touch", "/data/order")
    h1.power_off()
    case.appears()
    h1.power_on()
    eventually(lambda: expect("unreplicated" in (listed := case.follow("volume snapshots", h2)), listed))
    case.follow("ack", h2)


@row
def stack_blocked(case: Case) -> None:
    (host,) = case.start()
    host.run("docker", "network", "create", "outside")
    case.up({"networks": ["outside"]}, {"networks": {"outside": {"external": True}}})
    host.kill_agent()
    host.run("sh", "-c", "docker rm -f shop-app-1 && docker network rm outside")
    host.start_agent()
    case.appears()
    case.write({})
    case.follow("up")


@row
def task_unplaced(case: Case) -> None:
    _, h2 = case.start(2)
    case.up({"deploy": {"placement": {"constraints": ["node.labels.disk == ssd"]}}})
    case.appears()
    case.follow("node label", NODE="h2", KEY="disk", VALUE="ssd")
    wait_for_task(h2)
    h2.power_off()
    eventually(lambda: (case.appears(), case.advises("bring the node back")))
    h2.power_on()


@row
def task_waiting(case: Case) -> None:
    (host,) = case.start()
    ready = case.lab.directory / "ready"
    ready.touch()
    case.up({"x-wharfie": {"wait-for": {"path": str(ready)}}})
    ready.unlink()
    host.run("docker", "rm", "-f", "shop-app-1")
    case.appears()
    case.advises("provide what it waits for")
    ready.touch()
    wait_for_task(host)


@row
def task_failing(case: Case) -> None:
    case.start()
    case.up({})
    case.up(CRASH | {"restart": "always"}, code=None)
    case.appears()
    expect("no config" in case.follow("logs"), "the output is missing")
    case.follow("undo")


@row
def service_away(case: Case) -> None:
    h1, _ = case.start(2)
    service = SERVER | {"ports": ["127.0.0.1:4000:80"], "x-wharfie": {"move-after": "12s"}}
    case.up(service)
    h1.wharfie("node", "drain", "h1")
    case.appears()
    h1.wharfie("node", "undrain", "h1")
    case.write(service | {"deploy": {"placement": {"constraints": [case.fix.split("`")[1]]}}})
    case.follow("up")
    eventually(lambda: h1.run("curl", "-fsS", "--noproxy", "*", "http://127.0.0.1:4000/"))


@row
def rollout_paused(case: Case) -> None:
    case.start()
    deploy = {"deploy": {"replicas": 2, "update_config": {"monitor": "3s", "failure_action": "pause"}}}
    case.up(deploy)
    case.up(deploy | CRASH, code=1)
    case.appears()
    case.follow("rollout undo")


@row
def release_unfinished(case: Case) -> None:
    (host,) = case.start()
    case.up({"x-wharfie": {"before-rollout": "true"}})
    case.write({"environment": {"V": "2"}, "x-wharfie": {"before-rollout": "sleep 3"}})
    with subprocess.Popen(host.wharfie_command("up", "-d"), cwd=case.lab.project):
        eventually(lambda: expect("running" in host.wharfie("job", "ls"), "the job does not run"))
        host.kill_agent()
    host.start_agent()
    case.appears()
    case.follow("up")


@row
def rolled_back(case: Case) -> None:
    case.start()
    deploy = {"deploy": {"update_config": {"monitor": "3s", "failure_action": "rollback"}}}
    case.up(deploy)
    case.up(deploy | CRASH, code=1)
    case.appears()
    expect("no config" in case.follow("logs"), "the output is missing")
    case.follow("ack")


@row
def job_failed(case: Case) -> None:
    (host,) = case.start()
    job = {"x-wharfie": {"schedule": "@yearly"}}
    case.up(job | CRASH)
    host.wharfie("job", "run", "app", code=None)
    case.appears()
    expect("no config" in case.follow("job logs"), "the output is missing")
    case.up(job | {"command": "true"})
    case.follow("job run")


@row
def job_missed(case: Case) -> None:
    h1, _ = case.start(2)
    job = {"command": "true", "x-wharfie": {"schedule": {"cron": "@every 20s", "deadline": "2s"}}}
    case.up(job | {"deploy": {"placement": {"constraints": ["node.labels.disk == ssd"]}}})
    case.appears()
    expect("ssd" in case.follow("job history"), "the history lacks the cause")
    h1.wharfie("node", "label", "h1", "disk=ssd")
    case.follow("job run")


@row
def job_overdue(case: Case) -> None:
    case.start()
    case.up({"x-wharfie": {"schedule": "@every 2s"}})
    case.appears()
    case.up({"command": "true", "x-wharfie": {"schedule": "@every 2s"}})
    case.follow("job cancel")


@row
def standby_stale(case: Case) -> None:
    h1, h2, _ = case.start(3)
    case.up(DATA, volume(standby=1, every="5s"))
    case.wait_until_well()
    h1.power_off()
    case.appears()
    case.follow("volume promote", h2, "--yes")
    h1.power_on()
    h2.wharfie("ack", "--all")


@row
def standby_incomplete(case: Case) -> None:
    case.start(2)
    case.up(DATA, volume(standby=1, every="5s", failover="auto"))
    eventually(lambda: (case.appears(), case.advises("set `failover: manual`")))
    case.up(DATA, volume(standby=1, every="5s", failover="manual"))


@row
def volume_replaced(case: Case) -> None:
    host = prepare_backup(case)
    host.wharfie("up", "-d")
    case.wait_until_well()
    host.wharfie("exec", "-T", "app", "rm", "/data/first")
    case.appears()
    case.follow("volume restore", host, "--yes")


@row
def volume_uncovered(case: Case) -> None:
    settings = {"image": "keeper", "command": ["sh", "-c", "touch /data/first /state/order; exec sleep infinity"]}
    host = prepare_backup(case, **settings)
    host.run("docker", "build", "--tag", "keeper", "-", stdin="FROM busybox\nVOLUME /state\n")
    host.wharfie("up", "-d")
    case.appears()
    case.advises("add `- /state` to the `volumes` of app")
    case.up(
        DATA | settings | {"volumes": ["data:/data", "/state"]},
        volume(backup={"to": f"{case.lab.directory}/storage", "same-host": True}),
    )


@row
def btrfs_pending(case: Case) -> None:
    (host,) = case.start()
    case.up(DATA, volume())
    case.up(DATA, volume(btrfs="256m"))
    case.appears()
    case.advises("wait")
    case.wait_until_well()
    expect("btrfs" in host.wharfie("exec", "-T", "app", "df", "-T", "/data"), "all is well before the migration")


@row
def btrfs_failed(case: Case) -> None:
    case.start()
    case.up(DATA, volume(btrfs="900t"))
    case.appears()
    case.advises("remove `x-wharfie.btrfs`")
    case.up(DATA, volume())


@row
def freeze_long(case: Case) -> None:
    (host,) = case.start()
    busy = {
        "command": [
            "sh",
            "-c",
            "head -c 300000000 /dev/urandom >/data/a; touch /data/b; while touch /data/a; do sleep 0.2; done",
        ]
    }
    budget = 60_000

    def copy() -> None:
        """Comes nearer to a freeze that takes half of the time that it may."""
        nonlocal budget
        case.up(DATA | busy, volume(freeze=f"{budget}ms"))
        host.wharfie("exec", "-T", "app", "test", "-e", "/data/b")
        frozen = re.findall(r"frozen for (\d+) ms", host.wharfie("volume", "snapshot", "data", code=None))
        is_long = frozen and 3 * int(frozen[0]) >= budget
        budget = 2 * int(frozen[0]) if frozen else 2 * budget
        expect(is_long, f"the freeze is {frozen} ms")

    eventually(copy)
    case.appears()
    case.advises("`x-wharfie: {btrfs: 2g}`")
    case.up(DATA | busy, volume(btrfs="2g"))
    eventually(lambda: expect("btrfs" in host.wharfie("exec", "-T", "app", "df", "-T", "/data"), "it is not migrated"))


@row
def snapshot_failed(case: Case) -> None:
    (host,) = case.start()
    case.up(DATA | {"x-wharfie": {"before-snapshot": "test -e /ready"}}, volume(snapshots={"schedule": "@every 2s"}))
    case.appears()
    host.wharfie("exec", "-T", "app", "touch", "/ready")
    case.follow("volume snapshot")


@row
def backup_foreign(case: Case) -> None:
    host = prepare_backup(case)
    host.wharfie("up", "-d")
    case.wait_until_well()
    host.wipe()
    sheet = (case.lab.project / "sheet").read_text().replace("\nwharfie ", f"\n{shlex.join(host.wharfie_command())} ")
    run(["sh", "-ec", sheet], cwd=case.lab.project)
    case.appears()
    case.follow("volume backup")


@row
def verify_failed(case: Case) -> None:
    host = prepare_backup(
        case, healthcheck={"test": "true", "interval": "1s"}, **{"x-wharfie": {"verify": "ls /data/b"}}
    )
    host.wharfie("up", "-d")
    case.wait_until_well()
    host.wharfie("volume", "verify", "data", code=1)
    case.appears()
    host.wharfie("exec", "-T", "app", "touch", "/data/b")
    case.follow("volume backup")
    case.follow("volume verify")


@row
def verify_skipped(case: Case) -> None:
    storage, host = case.lab.directory / "storage", prepare_backup(case)
    host.wharfie("up", "-d")
    case.wait_until_well()
    host.wharfie("volume", "backup", "data")
    away = storage.rename(storage.with_name("away"))
    host.wharfie("volume", "verify", "data", code=1)
    case.appears()
    away.rename(storage)
    case.follow("volume verify")


@row
def backup_failed(case: Case) -> None:
    storage, host = case.lab.directory / "storage", prepare_backup(case)
    host.wharfie("up", "-d")
    case.wait_until_well()
    away = storage.rename(storage.with_name("away"))
    storage.touch()
    host.wharfie("volume", "backup", "data", code=1)
    case.appears()
    storage.unlink()
    away.rename(storage)
    case.follow("volume backup")


@row
def backup_missing(case: Case) -> None:
    host = prepare_backup(case)
    host.wharfie("create")
    case.appears()
    case.advises("begins when the service runs")
    host.wharfie("start")


@row
def route_failing(case: Case) -> None:
    case.start()
    case.up(SERVER | route(port=81))
    eventually(lambda: (case.appears(), case.advises("set the route's port to 80")))
    case.write(SERVER | route())
    case.follow("up")


@row
def route_closed(case: Case) -> None:
    (host,) = case.start()
    host.wharfie("ingress", "init", "--labels", "traefik")
    labels = {
        "traefik.enable": "true",
        "traefik.http.routers.app.rule": "Host(`shop.lan`)",
        "traefik.http.services.app.loadbalancer.server.port": "80",
    }
    case.up(SERVER | {"labels": labels | {"traefik.http.routers.app.middlewares": "nowhere"}})
    case.appears()
    case.write(SERVER | {"labels": labels})
    case.follow("up")


@row
def route_errors(case: Case) -> None:
    (host,) = case.start()
    case.up(SERVER | route())
    fail = "mkdir -p /w/cgi-bin; cd /w/cgi-bin; printf '#!/bin/sh\\necho Status: 500 No; echo' >index.cgi; chmod +x *"
    case.up({"command": ["sh", "-c", f"{fail}; exec httpd -f -h /w"]} | route())

    def visit_until(words: str) -> None:
        host.run("curl", "-s", "--noproxy", "*", "-H", "Host: shop.lan", "http://127.0.0.1/?[1-5]")
        expect(words in (status := host.wharfie("status")), status)

    eventually(lambda: visit_until("5xx"))
    case.appears()
    case.follow("logs")
    case.follow("undo")
    eventually(lambda: visit_until("All is well"))


@row
def certificate_failed(case: Case) -> None:
    """`make test-ingress` follows the fix of an order that fails."""
    (host,) = case.start()

    def certify(date: str) -> None:
        request = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-noenc"]
        names = ["-subj", "/CN=shop", "-addext", "subjectAltName=DNS:shop.example.org"]
        (case.lab.project / "both.pem").write_text(run(["faketime", "-f", date, *request, *names, "-keyout", "-"]))

    # It is valid for 30 days.
    certify(f"-{30 * 86400 - 10}")
    host.wharfie("secret", "create", "certificate.shop.example.org", "both.pem")
    case.up(SERVER | route(host="shop.example.org", tls="only"))
    case.appears()
    certify("+0")
    case.follow("secret set", FILE="both.pem")


@row
def public_dns_failed(case: Case) -> None:
    """`make test-ingress` follows the fixes for a provider that refuses, and for the records of others."""
    (host,) = case.start()
    host.wharfie("ingress", "init", "--publish-dns", "command:/bin/true")
    case.up(SERVER | route(host="shop.example.org", tls="never"))
    case.appears()
    case.follow("token")
    case.follow("node label", NODE=host.name, ADDRESS=host.address)


@row
def git_poll_failed(case: Case) -> None:
    repository = follow_repository(case)
    repository.git("branch", "--move", "other")
    case.lab.hosts["h1"].wharfie("git", "sync", "shop", code=1)
    case.appears()
    repository.git("branch", "--move", "main")
    case.follow("git sync")


@row
def deploy_failed(case: Case) -> None:
    repository, host = follow_repository(case), case.lab.hosts["h1"]
    outside = {"secrets": {"outside": {"external": True}}}
    repository.commit("Second", {"compose.yaml": case.compose({"secrets": ["outside"]}, outside)})
    host.wharfie("git", "sync", "shop", code=1)
    case.appears()
    expect("outside" in case.follow("git logs"), "the log lacks the cause")
    host.wharfie("secret", "create", "shop/outside", "--random", "8")
    case.follow("git sync")


@row
def update_check_failed(case: Case) -> None:
    (host,) = case.start()
    end_registry = start_registry(case)
    publish(host, "good")
    case.up(UPDATED)
    end_registry()
    case.appears()
    start_registry(case)
    case.follow("image outdated")


@row
def update_failed(case: Case) -> None:
    (host,) = case.start()
    start_registry(case)
    publish(host, "good")
    case.up(UPDATED)
    publish(host, "bad")
    case.appears()
    case.follow("logs")
    case.follow("ack")


@row
def receiver_refuses(case: Case) -> None:
    (host,) = case.start()
    closed = case.lab.directory / "closed"
    host.wharfie("notify", "add", "ops", "--severity", "info", "--", "test", "!", "-e", str(closed))
    closed.touch()
    case.up({})
    case.appears()
    closed.unlink()
    case.follow("notify test")


@row
def receiver_missing(case: Case) -> None:
    case.start()
    case.up({}, {"x-wharfie": {"notify": "ops"}})
    case.appears()
    case.follow("notify add", URL=Inbox(case.lab, 9000).url)


@row
def reload_failed(case: Case) -> None:
    (host,) = case.start()
    host.wharfie("secret", "create", "token", "--random", "16")
    service = {"secrets": ["token"], "x-wharfie": {"on-secret-change": {"command": "/no/such/program"}}}
    case.up(service, {"secrets": {"token": {"external": True}}})
    host.wharfie("secret", "set", "token", "--random", "16")
    case.appears()
    case.follow("restart")
    case.follow("ack")


@row
def notify_failed(case: Case) -> None:
    (host,) = case.start()
    hook = {"x-wharfie": {"notify": f"http://{client_address(case.lab)}:9000/"}}
    deploy = {"deploy": {"update_config": {"monitor": "3s", "failure_action": "rollback"}}}
    case.up(deploy, hook)
    case.up(deploy | CRASH, hook, code=1)
    case.appears()
    Inbox(case.lab, 9001)
    case.up(deploy, {"x-wharfie": {"notify": f"http://{client_address(case.lab)}:9001/"}})
    eventually(lambda: expect("not delivered" not in host.wharfie("status"), "the corrected URL has not ended it"))
    case.follow("ack", host)
