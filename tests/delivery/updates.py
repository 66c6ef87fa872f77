"""A second stack beside the shop keeps its image current, from Debian's registry with a login."""

import json
import sys
from pathlib import Path
from typing import Any

from tests.delivery.forge import PASSWORD, forge_of
from tests.lab import Lab, LabHost, eventually, expect, run
from tests.lab.repository import serve
from tests.shop.shop import Shop
from tests.shop.steps import Step

NAME = "127.0.0.1:5000/app"


def start_registry(lab: Lab) -> None:
    directory = lab.directory / "registry"
    directory.mkdir()
    run(["htpasswd", "-Bbc", str(directory / "users"), "ann", PASSWORD])
    settings = {
        "version": 0.1,
        "http": {"addr": ":5001"},
        "storage": {"filesystem": {"rootdirectory": str(directory)}},
        "auth": {"htpasswd": {"realm": "lab", "path": str(directory / "users")}},
    }
    (directory / "settings.yaml").write_text(json.dumps(settings))
    serve(lab, "c1", 5001, "docker-registry", "serve", str(directory / "settings.yaml"))
    (lab.directory / "mode").write_text("")
    for host in lab.hosts.values():
        front = (
            str(Path(__file__).with_name("front.py")),
            f"{forge_of(lab).address}:5001",
            str(lab.directory / "mode"),
        )
        serve(lab, host.name, 5000, sys.executable, *front)
        docker(host, "login", "--username", "ann", "--password-stdin", "127.0.0.1:5000", stdin=PASSWORD)


def docker(host: LabHost, *arguments: str, stdin: str = "") -> str:
    return host.run("env", "HOME=/root", "docker", *arguments, stdin=stdin)


def publish(host: LabHost, tag: str, version: str) -> None:
    context = host.lab.directory / "app"
    context.mkdir(exist_ok=True)
    (context / "Dockerfile").write_text(f"FROM busybox\nRUN echo {version} >/version\n")
    docker(host, "build", "--tag", f"{NAME}:{tag}", str(context))
    docker(host, "push", f"{NAME}:{tag}")
    docker(host, "rmi", f"{NAME}:{tag}")


def deploy(host: LabHost, name: str = NAME, **updates: str) -> None:
    service = {
        "image": f"{name}:1.0.0",
        "init": True,
        "command": "sleep 100000",
        "volumes": ["data:/data"],
        "healthcheck": {"test": "! grep -q bad /version", "interval": "1s", "retries": 1},
        "x-wharfie": {"updates": {"schedule": "@every 2s", "versions": "1.x", **updates}},
    }
    stack = {
        "services": {"app": service},
        "volumes": {"data": {}},
        "x-wharfie": {"notify": forge_of(host.lab).receiver},
    }
    file = host.lab.directory / "app.yaml"
    file.write_text(json.dumps(stack))
    host.wharfie("-p", "app", "-f", str(file), "up", "-d", "--wait")


def wait_for(host: LabHost, field: str, word: str) -> dict[str, Any]:
    def check() -> dict[str, Any]:
        (update,) = host.listing("image", "outdated", "--all")
        expect(word in (update[field] or ""), f"{field} lacks {word!r}: {update}")
        return dict(update)

    return eventually(check)


def wait_for_version(host: LabHost, version: str) -> None:
    def check() -> None:
        running = host.wharfie("-p", "app", "exec", "-T", "app", "cat", "/version", code=None).strip()
        expect(running == version, f"the service runs {running}")

    eventually(check)


def unusual_registry(h1: LabHost) -> None:
    """It has a certificate that nobody has signed, takes only an identity token, and sends no digests."""
    lab, pem, mode = h1.lab, h1.lab.directory / "registry.pem", h1.lab.directory / "unusual"
    run(["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=lab", "-keyout", pem, "-out", pem])
    mode.write_text("")
    front = (str(Path(__file__).with_name("front.py")), f"{forge_of(lab).address}:5001", str(mode), str(pem))
    serve(lab, h1.name, 5002, sys.executable, *front, f"ann:{PASSWORD}")
    logins = json.loads(h1.run("cat", "/root/.docker/config.json"))
    logins["auths"]["127.0.0.1:5002"] = {"identitytoken": "identity"}
    h1.run("tee", "/root/.docker/config.json", stdin=json.dumps(logins))
    docker(h1, "pull", "127.0.0.1:5002/app:1.0.0")
    deploy(h1, "127.0.0.1:5002/app", mode="notify", versions="2.x")
    wait_for(h1, "available", ":2.0.0@")
    h1.wharfie("image", "update", "app")
    wait_for_version(h1, "major")
    h1.wharfie("-p", "app", "down", "--volumes", "--timeout", "0")


def image_updates(shop: Shop) -> None:
    forge, (h1, h2, h3) = forge_of(shop.lab), shop.hosts()
    mode = shop.lab.directory / "mode"
    start_registry(shop.lab)
    publish(h3, "1.0.0", "first")
    deploy(h1, mode="notify")
    publish(h3, "2.0.0", "major")
    publish(h3, "1.1.0", "minor")
    wait_for(h2, "available", ":1.1.0@")
    eventually(lambda: expect(forge.notified("update-available", "1.1.0") == 1, "not notified once"))
    deploy(h1, mode="auto", **{"min-age": "24h"})
    checked = wait_for(h2, "available", ":1.1.0@")["checked"]
    eventually(lambda: expect(wait_for(h2, "available", ":1.1.0@")["checked"] > checked + 4000, "no further check"))
    wait_for_version(h2, "first")

    deploy(h1, mode="auto")
    wait_for_version(h2, "minor")
    eventually(lambda: expect(forge.notified("updated", "1.1.0") == 1, "not notified once"))
    expect("update" in h2.wharfie("volume", "snapshots", "app_data"), "there is no snapshot from before the update")
    h2.wharfie("-p", "app", "down", "--timeout", "0")
    deploy(h1, mode="notify")
    wait_for_version(h2, "minor")
    publish(h3, "1.1.1", "patch")
    wait_for(h2, "available", ":1.1.1@")
    h3.wharfie("image", "update", "app/app")
    deploy(h1, mode="auto")
    wait_for_version(h2, "patch")

    publish(h3, "1.2.0", "bad")
    wait_for(h2, "failure", "rolled back")
    shop.wait_until_reported("the update of app", "has failed")
    wait_for_version(h2, "patch")

    with shop.untouched():
        mode.write_text("lie")
        wait_for(h2, "error", "abababab")
        mode.write_text("429")
        wait_for(h2, "error", "429")
        asked = mode.with_suffix(".log").read_text()
        expect("is not asked again before" in h2.wharfie("image", "outdated", "--check", code=1), "no end of the pause")
        expect(mode.with_suffix(".log").read_text() == asked, "the registry was asked during its pause")
    expect(forge.notified("update-failed", "1.2.0") == 1, f"the notifications are {forge.notices.read_text()}")
    h1.wharfie("-p", "app", "down", "--volumes", "--timeout", "0")
    unusual_registry(h1)


UPDATE_STEPS: list[Step] = [image_updates]
