"""A slow server of restic's REST protocol, with TLS and a login, for a repository in a directory.

Arguments: the directory, the port, the file with key and certificate, and USER:PASSWORD.
"""

import base64
import json
import ssl
import sys
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

DELAY_SECONDS = 0.06


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def reply(self, status: int, content: bytes = b"") -> None:
        self.send_response(status)
        self.send_header("Content-Length", str(len(content)))
        self.send_header("Content-Type", "application/vnd.x.restic.rest.v2")
        self.end_headers()
        self.wfile.write(b"" if self.command == "HEAD" else content)

    def handle_request(self) -> None:
        time.sleep(DELAY_SECONDS)
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        kind, _, name = self.path.partition("?")[0].lstrip("/").partition("/")
        path = Path(sys.argv[1], kind, name[:2] if kind == "data" else "", name)
        if self.headers["Authorization"] != f"Basic {base64.b64encode(sys.argv[4].encode()).decode()}":
            self.reply(401)
        elif path.is_dir():
            files = [{"name": file.name, "size": file.stat().st_size} for file in path.rglob("*") if file.is_file()]
            self.reply(200, json.dumps(files).encode())
        elif self.command == "POST":
            path.write_bytes(body)
            self.reply(200)
        elif not path.exists():
            self.reply(404)
        elif self.command == "DELETE":
            path.unlink()
            self.reply(200)
        else:
            start, _, end = self.headers.get("Range", "bytes=0-").removeprefix("bytes=").partition("-")
            self.reply(206 if "Range" in self.headers else 200, path.read_bytes()[int(start) : int(end or 1 << 40) + 1])


if __name__ == "__main__":
    for method in ("GET", "HEAD", "POST", "DELETE"):
        setattr(Handler, f"do_{method}", Handler.handle_request)
    server = ThreadingHTTPServer(("127.0.0.1", int(sys.argv[2])), Handler)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(sys.argv[3])
    server.socket = context.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
    server.serve_forever()
