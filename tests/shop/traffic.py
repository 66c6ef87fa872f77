"""The customers: a client for each node, and the record of their requests."""

import json
import logging
import subprocess
import sys
import threading
import time
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

from tests.lab import Lab, LabHost, eventually, expect


@dataclass
class Request:
    node: str
    began: float
    ended: float
    # 0 without a response.
    status: int
    text: str

    @property
    def failed(self) -> bool:
        return self.status != 201

    @cached_property
    def order(self) -> dict[str, str]:
        """The shop's acknowledgement; empty if there was none."""
        return {} if self.failed else json.loads(self.text)

    def __str__(self) -> str:
        began = time.strftime("%H:%M:%S", time.gmtime(time.time() - time.monotonic() + self.began))
        return f"{began} through {self.node}, after {self.ended - self.began:.1f} s: {self.status} {self.text[:200]}"


class Traffic:
    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        self.root_certificate = lab.directory / "root.pem"
        # In the order in which they ended.
        self.requests: list[Request] = []
        self.clients: dict[str, tuple[subprocess.Popen[bytes], threading.Thread]] = {}

    def start(self, host: LabHost) -> None:
        """Sends customers to this node, as adding it to the shop's DNS record would."""
        program = [sys.executable, str(Path(__file__).with_name("client.py")), host.address, str(self.root_certificate)]
        command = self.lab.command("exec", "c1", "--", *program)
        client = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True)

        def record() -> None:
            for line in client.stdout or ():
                request = Request(host.name, **json.loads(line))
                self.requests.append(request)
                if request.failed:
                    logging.info("failed: %s", request)

        recorder = threading.Thread(target=record, daemon=True)
        recorder.start()
        self.clients[host.name] = client, recorder

    def stop(self, host: LabHost) -> None:
        """Sends no more customers to this node. The open request is finished and recorded."""
        client, recorder = self.clients.pop(host.name)
        if client.stdin:
            client.stdin.close()
        recorder.join()
        expect(client.wait() == 0, f"the client of {host.name} has crashed")

    def since(self, moment: float) -> list[Request]:
        return [request for request in self.requests if request.began >= moment]

    def next_requests(self, count: int) -> list[Request]:
        """Waits for this number of new requests through each node. All earlier requests have ended by then."""
        now = time.monotonic()

        def check() -> list[Request]:
            new = self.since(now)
            for node in self.clients:
                expect(sum(request.node == node for request in new) >= count, f"requests through {node} do not end")
            return new

        return eventually(check)
