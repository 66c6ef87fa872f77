"""receiver.py FILE PORT: appends the body of each POST to a file."""

import http.server
import sys
from pathlib import Path


class Receiver(http.server.BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        with Path(sys.argv[1]).open("ab") as file:
            file.write(self.rfile.read(int(self.headers["Content-Length"])).strip() + b"\n")
        self.send_response(204)
        self.end_headers()


http.server.HTTPServer(("", int(sys.argv[2])), Receiver).serve_forever()
