"""A light stand-in for a Docker Engine: `engine.py SOCKET IMAGE_JSON`, in the network namespace of a host.

Its bridges and the network namespaces of its containers are real, so the agent has the same work in the kernel. A
container is a thread that answers HTTP on port 80 with the name of its stack. The only image is a real Engine's
description of one.
"""

import contextlib
import ctypes
import json
import os
import queue
import re
import secrets
import socket
import socketserver
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, unquote, urlsplit

CLONE_NEWNET = 0x40000000
BRIDGE_NAME = "com.docker.network.bridge.name"
MTU = "com.docker.network.driver.mtu"
Object = dict[str, Any]


class Refusal(Exception):
    """An HTTP status, and a message."""


def ip(*lines: str) -> None:
    subprocess.run(["ip", "-batch", "-"], input="\n".join(lines), text=True, check=True)


def random_mac() -> str:
    return "02:" + secrets.token_bytes(5).hex(":")


def disable_ipv6() -> None:
    Path("/proc/sys/net/ipv6/conf/default/disable_ipv6").write_text("1")


def run_task(setup: list[str], page: str, started: "Future[tuple[int, socket.socket]]") -> None:
    """Moves this thread into a new network namespace, and serves a page until its socket is shut down."""
    try:
        if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNET):
            raise OSError(ctypes.get_errno(), "no network namespace")
        disable_ipv6()
        ip(*setup)
        listener = socket.create_server(("", 80))
    except (OSError, subprocess.CalledProcessError) as error:
        started.set_exception(error)
        return
    started.set_result((threading.get_native_id(), listener))
    with listener, contextlib.suppress(OSError):
        while True:
            with listener.accept()[0] as client, contextlib.suppress(OSError):
                client.settimeout(5)
                client.recv(4096)
                client.sendall(f"HTTP/1.0 200 OK\r\nContent-Length: {len(page)}\r\n\r\n{page}".encode())


def find(objects: dict[str, Object], name: str) -> Object:
    named = (one for one in objects.values() if one.get("Name") == name or one.get("Names") == [f"/{name}"])
    if found := objects.get(name) or next(named, None):
        return found
    raise Refusal(404, f"No such container or network: {name}")


def select(objects: dict[str, Object], query: dict[str, str]) -> list[Object]:
    filters = json.loads(query.get("filters") or "{}")
    found = [one for one in objects.values() if "id" not in filters or one["Id"] in filters["id"]]
    for key, has_value, value in (label.partition("=") for label in filters.get("label", [])):
        found = [one for one in found if key in one["Labels"] and (not has_value or one["Labels"][key] == value)]
    return [one for one in found if "name" not in filters or any(part in one["Name"] for part in filters["name"])]


class Engine:
    def __init__(self, image: Object, root: Path) -> None:
        self.image = image
        self.info = {"NCPU": 16, "MemTotal": 64 << 30, "Labels": ["kind=stand-in"], "DockerRootDir": str(root)}
        (root / "volumes").mkdir(parents=True, exist_ok=True)
        self.containers: dict[str, Object] = {}
        self.networks: dict[str, Object] = {}
        self.tasks: dict[str, tuple[int, socket.socket]] = {}
        self.subscribers: list[queue.SimpleQueue[Object]] = []
        self.lock = threading.Lock()

    def answer(self, method: str, path: str, query: dict[str, str], body: Object) -> object:
        version = {"Version": "28.0.0", "ApiVersion": "1.48", "Os": "linux", "Arch": self.image["Architecture"]}
        routes: dict[str, Callable[..., object]] = {
            "GET /_ping": lambda: "OK",
            "GET /events": lambda: None,
            "GET /version": lambda: version,
            "GET /info": lambda: self.info,
            "GET /volumes": lambda: {"Volumes": []},
            "GET /volumes/(.+)": lambda name: find({}, name),
            "GET /images/json": self.list_images,
            "GET /images/(.+)/json": self.inspect_image,
            "POST /images/.+/tag": lambda: self.tag_image(f"{query['repo']}:{query['tag']}"),
            "POST /images/prune": lambda: {"ImagesDeleted": [], "SpaceReclaimed": 0},
            "GET /networks": lambda: select(self.networks, query),
            "GET /networks/(.+)": lambda name: find(self.networks, name),
            "POST /networks/create": lambda: self.create_network(body),
            "DELETE /networks/(.+)": self.remove_network,
            "GET /containers/json": lambda: select(self.containers, query)[: int(query.get("limit", 0)) or None],
            "GET /containers/(.+)/json": self.inspect,
            "GET /containers/.+/logs": lambda: None,
            "POST /containers/create": lambda: self.create(query["name"], body),
            "POST /containers/(.+)/start": self.start,
            "POST /containers/(.+)/(?:stop|kill)": self.stop,
            "POST /containers/(.+)/rename": lambda name: self.rename(name, query["name"]),
            "DELETE /containers/(.+)": self.remove,
            "GET /lose/(.+)": self.lose,
        }
        for pattern, route in routes.items():
            if found := re.fullmatch(pattern, f"{method} {path}"):
                return route(*found.groups())
        print(f"unknown request: {method} {path}", flush=True)
        raise Refusal(501, f"the stand-in does not know {method} {path}")

    def emit(self, kind: str, action: str, subject: Object, **attributes: str) -> None:
        actor = {"ID": subject["Id"], "Attributes": (subject.get("Labels") or {}) | attributes}
        for subscriber in self.subscribers:
            subscriber.put({"Type": kind, "Action": action, "Actor": actor})

    def list_images(self) -> list[Object]:
        fixed = {"ParentId": "", "RepoDigests": [], "Created": 1, "SharedSize": -1, "Labels": {}, "Containers": -1}
        return [fixed | {key: self.image[key] for key in ("Id", "RepoTags", "Size")}]

    def inspect_image(self, name: str) -> Object:
        if not {name, f"{name}:latest"} & {self.image["Id"], *self.image["RepoTags"]}:
            raise Refusal(404, f"No such image: {name}")
        return self.image

    def tag_image(self, name: str) -> None:
        self.image["RepoTags"] = sorted({*self.image["RepoTags"], name})
        self.emit("image", "tag", self.image)

    def create_network(self, network: Object) -> Object:
        if any(other["Name"] == network["Name"] for other in self.networks.values()):
            raise Refusal(409, f"network with name {network['Name']} already exists")
        options, (pool,) = network["Options"], network["IPAM"]["Config"]
        ip(
            f"link add {options[BRIDGE_NAME]} address {random_mac()} mtu {options[MTU]} up type bridge",
            f"address add {pool['Gateway']}/{pool['Subnet'].split('/')[1]} dev {options[BRIDGE_NAME]}",
        )
        network["Id"] = secrets.token_hex(32)
        self.networks[network["Id"]] = network
        self.emit("network", "create", network, name=network["Name"])
        return {"Id": network["Id"], "Warning": ""}

    def remove_network(self, name: str) -> None:
        network = find(self.networks, name)
        if any(network["Name"] in self.containers[task]["NetworkSettings"]["Networks"] for task in self.tasks):
            raise Refusal(403, f"network {name} has active endpoints")
        ip(f"link delete {network['Options'][BRIDGE_NAME]}")
        del self.networks[network["Id"]]
        self.emit("network", "destroy", network, name=network["Name"])

    def inspect(self, name: str) -> Object:
        container = find(self.containers, name)
        pid, _ = self.tasks.get(container["Id"], (0, None))
        return {key: container[key] for key in ("Id", "HostConfig", "NetworkSettings")} | {
            "Name": container["Names"][0],
            "Image": container["ImageID"],
            "Config": {"Labels": container["Labels"]},
            "State": {"Status": container["State"], "Running": pid > 0, "Pid": pid},
        }

    def create(self, name: str, body: Object) -> Object:
        if any(other["Names"] == [f"/{name}"] for other in self.containers.values()):
            raise Refusal(409, f"the container name {name} is already in use")
        container = {
            "Id": secrets.token_hex(32),
            "Names": [f"/{name}"],
            "Image": body["Image"],
            "ImageID": self.image["Id"],
            "Created": int(time.time()),
            "State": "created",
            "Status": "Created",
            "Labels": body["Labels"],
            "HostConfig": {"NetworkMode": body["HostConfig"]["NetworkMode"]},
            "NetworkSettings": {"Networks": body["NetworkingConfig"]["EndpointsConfig"]},
        }
        self.containers[container["Id"]] = container
        self.emit("container", "create", container)
        return {"Id": container["Id"], "Warnings": []}

    def start(self, name: str) -> None:
        container = find(self.containers, name)
        if container["Id"] in self.tasks:
            return
        ((network_name, endpoint),) = container["NetworkSettings"]["Networks"].items()
        network = find(self.networks, network_name)
        (pool,), mtu = network["IPAM"]["Config"], network["Options"][MTU]
        address, mac = endpoint["IPAMConfig"]["IPv4Address"], endpoint.get("MacAddress") or random_mac()
        veth = f"veth{container['Id'][:10]}"
        setup = [
            "link set lo up",
            f"link add eth0 address {mac} mtu {mtu} up type veth peer name {veth} mtu {mtu} netns {os.getpid()}",
            f"address add {address}/{pool['Subnet'].split('/')[1]} dev eth0",
            f"route add default via {pool['Gateway']}",
        ]
        started: Future[tuple[int, socket.socket]] = Future()
        page = container["Labels"]["com.docker.compose.project"]
        threading.Thread(target=run_task, args=(setup, page, started), daemon=True).start()
        self.tasks[container["Id"]] = started.result()
        ip(f"link set {veth} master {network['Options'][BRIDGE_NAME]} up")
        endpoint.update(NetworkID=network["Id"], IPAddress=address, MacAddress=mac, Gateway=pool["Gateway"])
        container.update(State="running", Status="Up 1 second")
        self.emit("network", "connect", network, name=network_name)
        self.emit("container", "start", container)

    def stop(self, name: str) -> None:
        container = find(self.containers, name)
        if task := self.tasks.pop(container["Id"], None):
            ip(f"link delete veth{container['Id'][:10]}")
            task[1].shutdown(socket.SHUT_RDWR)
            container.update(State="exited", Status="Exited (0) 1 second ago")
            self.emit("container", "die", container, exitCode="0")
            self.emit("container", "stop", container)

    def rename(self, name: str, new_name: str) -> None:
        container = find(self.containers, name)
        container["Names"] = [f"/{new_name}"]
        self.emit("container", "rename", container)

    def remove(self, name: str) -> None:
        self.stop(name)
        self.emit("container", "destroy", self.containers.pop(find(self.containers, name)["Id"]))

    def lose(self, short_id: str) -> Object:
        """Removes a container without an event. A real Engine drops the events of a slow subscriber."""
        (full_id,) = (key for key in self.containers if key.startswith(short_id))
        subscribers, self.subscribers = self.subscribers, []
        self.remove(full_id)
        self.subscribers = subscribers
        return {}


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    engine: Engine

    def do_GET(self) -> None:
        url = urlsplit(self.path)
        path = re.sub(r"^/v[\d.]+/", "/", unquote(url.path))
        body = json.loads(self.rfile.read(int(self.headers.get("Content-Length", 0))) or "{}")
        if path == "/events" and "until=" not in url.query:
            self.stream_events()
            return
        try:
            with self.engine.lock:
                answer = self.engine.answer(self.command, path, dict(parse_qsl(url.query)), body)
                status, text = 200, "" if answer is None else json.dumps(answer)
        except Refusal as refusal:
            status, text = refusal.args[0], json.dumps({"message": refusal.args[1]})
        head = f"HTTP/1.1 {status} -\r\nApi-Version: 1.48\r\nContent-Type: application/json"
        self.wfile.write(f"{head}\r\nContent-Length: {len(text)}\r\n\r\n{text}".encode())

    do_POST = do_DELETE = do_GET

    def stream_events(self) -> None:
        events: queue.SimpleQueue[Object] = queue.SimpleQueue()
        with self.engine.lock:
            self.engine.subscribers.append(events)
        self.close_connection = True
        with contextlib.suppress(OSError):
            self.wfile.write(b"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n")
            while True:
                self.wfile.write(json.dumps(events.get()).encode() + b"\n")
        with self.engine.lock:
            self.engine.subscribers.remove(events)


class Server(socketserver.ThreadingUnixStreamServer):
    daemon_threads = True
    request_queue_size = 1024


if __name__ == "__main__":
    disable_ipv6()
    Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
    Handler.engine = Engine(json.loads(sys.argv[2]), Path(sys.argv[1]).with_suffix(".root"))
    Server(sys.argv[1], Handler).serve_forever(poll_interval=60)
