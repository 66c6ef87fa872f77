"""load.py ADDRESS ROOT_CERTIFICATE RATE: reads the prices through one node, so often a second, until its input ends.

It prints one line of JSON for each request, and makes up for those that a slow answer has delayed.
"""

import http.client
import itertools
import select
import sys
import time

from client import HOST, exchange


def main(address: str, root_certificate: str, rate: str) -> None:
    connection, began = http.client.HTTPSConnection(HOST), time.monotonic()
    for number in itertools.count():
        if select.select([sys.stdin], [], [], max(0, began + number / float(rate) - time.monotonic()))[0]:
            return
        exchange(connection, address, root_certificate, "/products", None)


if __name__ == "__main__":
    main(*sys.argv[1:])
