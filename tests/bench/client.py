"""client.py ADDRESS: asks one node for the page of `app.lan` until its standard input ends.

It prints one line of JSON for each request.
"""

import http.client
import json
import select
import sys
import time

PAUSE_SECONDS = 0.05


def main(address: str) -> None:
    while not select.select([sys.stdin], [], [], PAUSE_SECONDS)[0]:
        connection = http.client.HTTPConnection(address, timeout=40)
        began = time.monotonic()
        try:
            connection.request("GET", "/", headers={"Host": "app.lan"})
            response = connection.getresponse()
            status, text = response.status, response.read().decode().strip()
        except (OSError, http.client.HTTPException) as error:
            status, text = 0, repr(error)
        connection.close()
        print(json.dumps({"status": status, "text": text, "began": began, "ended": time.monotonic()}), flush=True)


if __name__ == "__main__":
    main(sys.argv[1])
