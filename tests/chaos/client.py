"""client.py ADDRESS: reads from and writes to the routes of one node until its standard input ends.

Each route has one request open at a time, and none is repeated. It prints one line of JSON for each request.
"""

import http.client
import json
import sys
import threading
import time
import uuid

# The method of each route, and the pause between two requests in seconds.
ROUTES = {"web": ("GET", 0.2), "site": ("GET", 0.4), "db": ("POST", 0.7), "files": ("POST", 0.7)}
# Above the 30 s after which the proxy gives up on a silent host.
TIMEOUT_SECONDS = 40


def keep_asking(address: str, service: str, stopped: threading.Event) -> None:
    method, pause = ROUTES[service]
    while not stopped.wait(pause):
        line = uuid.uuid4().hex if method == "POST" else ""
        connection = http.client.HTTPConnection(address, timeout=TIMEOUT_SECONDS)
        began = time.monotonic()
        try:
            connection.request(method, f"/cgi-bin/append?{line}" if line else "/", headers={"Host": f"{service}.lan"})
            response = connection.getresponse()
            status, text = response.status, response.read().decode(errors="replace").strip()
        except (OSError, http.client.HTTPException) as error:
            status, text = 0, repr(error)
        connection.close()
        times = {"began": began, "ended": time.monotonic()}
        sys.stdout.write(json.dumps({"service": service, "line": line, "status": status, "text": text, **times}) + "\n")
        sys.stdout.flush()


def main(address: str) -> None:
    stopped = threading.Event()
    for service in ROUTES:
        threading.Thread(target=keep_asking, args=(address, service, stopped)).start()
    sys.stdin.read()
    stopped.set()


if __name__ == "__main__":
    main(sys.argv[1])
