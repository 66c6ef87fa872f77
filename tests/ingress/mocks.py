"""mocks.py CERTIFICATE: servers that the lab lacks. Each request is a line on the output.

8443 is Cloudflare's API, after its reference. It writes the records of challenges to BIND, but late, and all
records to cloudflare.json beside the certificate. It sees each client at the address in the file `router` there.
3128 is a proxy for HTTPS.
14100 is a load balancer in front of Pebble, which is busy twice.
"""

import contextlib
import http.client
import itertools
import json
import socket
import ssl
import subprocess
import sys
import threading
import time
import uuid
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qsl, urlsplit

CERTIFICATE = Path(sys.argv[1])
ZONES = [{"id": "a" * 32, "name": "example.org"}]
# The API may answer with fewer items than were asked for.
PAGE_SIZE = 2
RECORDS = {f"{n:032}": {"type": "TXT", "name": "_acme-challenge.cf.example.org", "content": f'"{n}"'} for n in range(5)}
RECORDS["b" * 32] = {"type": "A", "name": "proxied.example.org", "content": "192.0.2.9", "proxied": True}
RECORDS["c" * 32] = RECORDS["b" * 32] | {"name": "*.hidden.example.org"}


def error(code: int, message: str) -> bytes:
    return json.dumps({"success": False, "errors": [{"code": code, "message": message}], "result": None}).encode()


def save_records() -> None:
    draft = CERTIFICATE.with_name("cloudflare.draft")
    draft.write_text(json.dumps(list(RECORDS.values())))
    draft.rename(draft.with_suffix(".json"))


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    not_before = 0.0

    def answer(self, status: int, body: bytes, *headers: tuple[str, str]) -> None:
        print(type(self).__name__, self.command, self.path, status, flush=True)
        self.send_response_only(status)
        for name, value in (*headers, ("Content-Length", str(len(body)))):
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    def body(self) -> bytes:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if time.monotonic() < self.not_before:
            print("too early:", self.path, flush=True)
        return body

    def be_busy(self, status: int, body: bytes) -> None:
        type(self).not_before = time.monotonic() + 6
        self.answer(status, body, ("Retry-After", "6"))


class Cloudflare(Handler):
    posts = itertools.count()
    transaction = threading.Lock()

    def result(self, result: object, **more: object) -> None:
        self.answer(200, json.dumps({"success": True, "errors": [], "result": result, **more}).encode())

    def publish(self, verb: str, record: dict[str, str]) -> None:
        script = f"server 127.0.0.1\nupdate {verb} {record['name']} 5 TXT {record['content']}\nsend\n"
        command = ["nsupdate", "-k", str(CERTIFICATE.with_name("acme.key"))]
        threading.Timer(3, subprocess.run, [command], {"input": script.encode()}).start()

    def execute(self, batch: dict[str, list[dict[str, str]]]) -> None:
        """All changes, or none."""
        deletes, patches, posts = (batch.get(verb, []) for verb in ("deletes", "patches", "posts"))
        with self.transaction:
            if any(record["id"] not in RECORDS for record in deletes + patches):
                self.answer(404, error(81044, "Record does not exist."))
                return
            for record in deletes:
                del RECORDS[record["id"]]
            for record in patches:
                RECORDS[record["id"]] |= record
            RECORDS.update({uuid.uuid4().hex: record for record in posts})
            save_records()
        self.result(batch)

    def serve(self) -> None:
        if self.path == "/cdn-cgi/trace":
            self.answer(200, f"h=mock\nip={CERTIFICATE.with_name('router').read_text()}\n".encode())
            return
        url, body = urlsplit(self.path), self.body()
        query = dict(parse_qsl(url.query))
        if self.headers["Authorization"] != "Bearer right-token":
            self.answer(403, error(9109, "Invalid access token"))
        elif self.command == "GET":
            items = ZONES if url.path.endswith("/zones") else [{"id": id, **record} for id, record in RECORDS.items()]
            items, page = [item for item in items if item["name"] == query["name"]], int(query["page"])
            info = {"page": page, "per_page": PAGE_SIZE, "total_pages": -(-len(items) // PAGE_SIZE)}
            self.result(items[(page - 1) * PAGE_SIZE : page * PAGE_SIZE], result_info=info)
        elif self.command == "DELETE":
            self.publish("delete", RECORDS.pop(url.path.rpartition("/")[2]))
            self.result({})
        elif next(self.posts) == 0:
            self.be_busy(429, error(971, "Please wait and consider throttling your request speed"))
        elif url.path.endswith("/batch"):
            self.execute(json.loads(body))
        else:
            record = RECORDS[uuid.uuid4().hex] = json.loads(body)
            self.publish("add", record)
            self.result(record)

    do_GET = do_POST = do_DELETE = serve


class Proxy(Handler):
    def do_CONNECT(self) -> None:
        def carry(source: socket.socket, sink: socket.socket) -> None:
            with contextlib.suppress(OSError):
                while data := source.recv(65536):
                    sink.sendall(data)
                sink.shutdown(socket.SHUT_WR)

        # It reaches only the servers beside it.
        with socket.create_connection(("127.0.0.1", int(self.path.rpartition(":")[2]))) as server:
            self.answer(200, b"")
            threading.Thread(target=carry, args=(server, self.connection), daemon=True).start()
            carry(self.connection, server)
        self.close_connection = True


class Balancer(Handler):
    busy = ["/finalize-order", "/order-plz"]  # noqa: RUF012

    def serve(self) -> None:
        body = self.body()
        if self.busy and self.path.startswith(self.busy[-1]):
            self.be_busy(429 if self.busy.pop() == "/order-plz" else 503, b"<html>try again</html>")
            return
        pebble = http.client.HTTPSConnection("127.0.0.1", 14001, context=ssl._create_unverified_context())
        pebble.request(self.command, self.path, body, dict(self.headers))
        response = pebble.getresponse()
        headers = [(k, v) for k, v in response.getheaders() if k.lower() not in ("content-length", "transfer-encoding")]
        self.answer(response.status, response.read(), *headers)

    do_GET = do_HEAD = do_POST = serve


def main() -> None:
    save_records()
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(CERTIFICATE, CERTIFICATE.with_suffix(".key"))
    for port, handler in ((8443, Cloudflare), (14100, Balancer)):
        server = ThreadingHTTPServer(("", port), handler)
        server.socket = context.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
        threading.Thread(target=server.serve_forever, daemon=True).start()
    ThreadingHTTPServer(("", 3128), Proxy).serve_forever()


if __name__ == "__main__":
    main()
