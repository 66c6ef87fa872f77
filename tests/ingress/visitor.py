"""visitor.py NAME: asks the addresses of a name in turn, and keeps them for their TTL. It never tries a second one.

Each request is a line on the output: the time of its start, the address, and `ok` or the error.
"""

import http.client
import itertools
import subprocess
import sys
import time


def resolve(name: str) -> tuple[list[str], float]:
    """The addresses, and when they expire."""
    asked = time.monotonic()
    answer = subprocess.check_output(["dig", "+noall", "+answer", "@127.0.0.1", name, "A"], text=True)
    records = [line.split() for line in answer.splitlines()]
    return [record[4] for record in records], asked + min(int(record[1]) for record in records)


def ask(name: str, address: str) -> str:
    connection = http.client.HTTPConnection(address, timeout=2)
    try:
        connection.request("GET", "/", headers={"Host": name})
        status = connection.getresponse().status
    except (OSError, http.client.HTTPException) as error:
        return type(error).__name__
    finally:
        connection.close()
    return "ok" if status == 200 else str(status)


def main(name: str) -> None:
    addresses, expiry = resolve(name)
    for number in itertools.count():
        if time.monotonic() >= expiry:
            addresses, expiry = resolve(name)
        address, began = addresses[number % len(addresses)], time.monotonic()
        print(began, address, ask(name, address), flush=True)
        time.sleep(0.05)


if __name__ == "__main__":
    main(sys.argv[1])
