"""front.py REGISTRY MODE_FILE [PEM LOGIN]: stands before a registry on 127.0.0.1:5000, where an Engine needs no TLS.

The file says how it answers a request for a tag: `429`, `lie`, or else as the registry does. Each one adds a line to
MODE_FILE.log.

With a certificate it listens on port 5002 instead, speaks only TLS, takes only an identity token, and sends no digests.
It passes LOGIN on to the registry. The front on port 5000 is its token server.
"""

import base64
import http.client
import http.server
import socket
import ssl
import sys
from pathlib import Path

REGISTRY, MODE = sys.argv[1], Path(sys.argv[2])
IS_UNUSUAL = len(sys.argv) > 3


class Front(http.server.BaseHTTPRequestHandler):
    def handle(self) -> None:
        # As a server in Go answers TLS. Clients then try again without.
        if not IS_UNUSUAL and self.connection.recv(1, socket.MSG_PEEK) == b"\x16":
            self.connection.recv(65536)
            self.wfile.write(b"HTTP/1.1 400 Bad Request\r\n\r\n")
        else:
            super().handle()

    def answer(self, status: int, headers: dict[str, str], body: bytes = b"") -> None:
        self.send_response_only(status)
        # Python ends TLS without notice, so only the length shows that a body is complete.
        for name, value in ({"Content-Length": str(len(body))} | headers).items():
            if name.lower() not in ("transfer-encoding", "connection"):
                self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    def body(self) -> bytes:
        if self.headers["Transfer-Encoding"] != "chunked":
            return self.rfile.read(int(self.headers["Content-Length"] or 0))
        body = b""
        while size := int(self.rfile.readline(), 16):
            body += self.rfile.read(size + 2)[:-2]
        self.rfile.readline()
        return body

    def ask_for_login(self) -> None:
        if self.path == "/token" and b"refresh_token=identity" in self.body():
            return self.answer(200, {"Content-Type": "application/json"}, b'{"access_token": "access"}')
        return self.answer(401, {"WWW-Authenticate": 'Bearer realm="http://127.0.0.1:5000/token",service="lab"'})

    def forward(self) -> None:
        if self.path == "/token" or (IS_UNUSUAL and self.headers["Authorization"] != "Bearer access"):
            return self.ask_for_login()
        if IS_UNUSUAL:
            self.headers.replace_header("Authorization", "Basic " + base64.b64encode(sys.argv[4].encode()).decode())
        is_check = self.command != "PUT" and "/manifests/" in self.path and "sha256:" not in self.path
        mode = MODE.read_text() if is_check else ""
        if is_check:
            with MODE.with_suffix(".log").open("a") as log:
                print(mode, self.path, file=log)
        if mode == "429":
            return self.answer(429, {"Retry-After": "3600"})
        registry = http.client.HTTPConnection(REGISTRY)
        headers = {name: value for name, value in self.headers.items() if name != "Transfer-Encoding"}
        registry.request(self.command, self.path, self.body(), headers)
        response = registry.getresponse()
        lie = {"Docker-Content-Digest": "sha256:" + "ab" * 32} if mode == "lie" else {}
        answered = dict(response.getheaders()) | lie
        if IS_UNUSUAL:
            answered.pop("Docker-Content-Digest", None)
        return self.answer(response.status, answered, response.read())

    def __getattr__(self, name: str) -> object:
        if name.startswith("do_"):
            return self.forward
        raise AttributeError(name)


server = http.server.ThreadingHTTPServer(("127.0.0.1", 5002 if IS_UNUSUAL else 5000), Front)
if IS_UNUSUAL:
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(sys.argv[3])
    server.socket = tls.wrap_socket(server.socket, server_side=True)
server.serve_forever()
