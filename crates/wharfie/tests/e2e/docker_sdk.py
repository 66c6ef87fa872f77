"""Uses Python's SDK for Docker on a cluster of three empty hosts. With the argument `registry`, serves one image on the
loopback interface instead."""
import gzip
import hashlib
import http.server
import io
import json
import sys
import tarfile

import docker

NODE = "io.wharfie.node"


def archive(name, content):
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as tar:
        entry = tarfile.TarInfo(name)
        entry.size = len(content)
        tar.addfile(entry, io.BytesIO(content))
    return packed.getvalue()


def digest(content):
    return "sha256:" + hashlib.sha256(content).hexdigest()


def serve_registry():
    plain = archive("file", b"pulled")
    layer = gzip.compress(plain, mtime=0)
    rootfs = {"type": "layers", "diff_ids": [digest(plain)]}
    config = json.dumps({"os": "linux", "architecture": "amd64", "config": {"Cmd": ["none"]}, "rootfs": rootfs}).encode()
    kind = "application/vnd.docker.distribution.manifest.v2+json"

    def part(media, content):
        return {"mediaType": f"application/vnd.docker.{media}", "size": len(content), "digest": digest(content)}

    parts = {"config": part("container.image.v1+json", config), "layers": [part("image.rootfs.diff.tar.gzip", layer)]}
    manifest = json.dumps({"schemaVersion": 2, "mediaType": kind, **parts}).encode()
    blobs = {digest(config): config, digest(layer): layer}

    class Registry(http.server.BaseHTTPRequestHandler):
        # The Engine tries TLS first, and falls back only if the refusal begins with "HTTP/".
        default_request_version = "HTTP/1.0"

        def do_GET(self):
            body = blobs.get(self.path.rsplit("/", 1)[1], manifest)
            self.send_response(200)
            for header in [("Content-Type", kind), ("Content-Length", len(body)), ("Docker-Content-Digest", digest(body))]:
                self.send_header(*header)
            self.end_headers()
            if self.command == "GET":
                self.wfile.write(body)

        do_HEAD = do_GET

    server = http.server.ThreadingHTTPServer(("127.0.0.1", 5000), Registry)
    print("listening", flush=True)
    server.serve_forever()


def use(address):
    client = docker.DockerClient(address, version="auto", timeout=120)
    assert client.ping()
    events = client.events(decode=True, filters={"event": "start"})
    sleepers = [client.containers.run("busybox", "sleep 1000", detach=True, network_mode="none") for _ in range(3)]
    nodes = ["h1", "h2", "h3"]
    assert sorted(c.labels[NODE] for c in client.containers.list()) == nodes
    assert sorted(next(events)["Actor"]["Attributes"][NODE] for _ in nodes) == nodes
    for container in sleepers:
        container.put_archive("/", archive("file", b"sent"))
        assert container.exec_run("sh -c 'cat /file; echo error >&2; exit 4'", demux=True) == (4, (b"sent", b"error\n"))
        assert b"sent" in b"".join(container.get_archive("/file")[0])
        assert "memory_stats" in next(container.stats(decode=True))
        container.update(cpu_shares=512)
        container.restart(timeout=0)
        container.kill()
        assert container.wait()["StatusCode"] == 137
    assert len(client.containers.prune()["ContainersDeleted"]) == 3
    assert client.containers.run("busybox", "echo ran", remove=True, labels={NODE: "h3"}) == b"ran\n"
    assert len(client.df()["Images"]) >= 3

    image = client.images.pull("127.0.0.1:5000/pulled", "1")
    client.containers.create(image.tags[0], labels={NODE: "h2"}).remove()
    while "Pulling on node h2" not in (progress := client.api.pull("127.0.0.1:5000/pulled", "1")):
        assert "error" not in progress, progress
    assert "error" not in progress, progress
    saved = b"".join(image.save(named=True))
    client.images.remove(image.tags[0])
    assert not client.images.list("127.0.0.1:5000/pulled")
    assert client.images.load(saved)[0].tags == image.tags

    old = docker.DockerClient(address, version="1.24")
    assert old.containers.run("busybox", "echo old", remove=True, labels={NODE: "h3"}) == b"old\n"
    assert sorted(network.name for network in old.networks.list()) == ["bridge", "host", "none"]


serve_registry() if sys.argv[1] == "registry" else use(sys.argv[1])
