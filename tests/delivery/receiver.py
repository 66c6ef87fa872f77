"""receiver.py FILE: appends the body of each POST on port 9000 to a file."""

import http.server
import sys
from pathlib import Path


class Receiver(http.server.BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        with Path(sys.argv[1]).open("ab") as file:
            file.write(self.rfile.read(int(self.headers["Content-Length"])).strip() + b"\n")
        self.send_response(204)
        self.end_headers()


http.server.HTTPServer(("", 9000), Receiver).serve_forever()
