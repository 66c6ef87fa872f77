"""A client for each node, and the record of their requests."""

import json
import logging
import subprocess
import sys
import threading
import time
from dataclasses import dataclass
from pathlib import Path
from typing import ClassVar, Generic, TypeVar

from tests.lab.checks import eventually, expect
from tests.lab.namespaces import Lab, LabHost


@dataclass(frozen=True)
class Exchange:
    """A request and its response. A client prints the fields other than `node` as one line of JSON."""

    SUCCESS: ClassVar[int] = 200

    node: str
    began: float
    ended: float
    # 0 without a response.
    status: int
    text: str

    @property
    def failed(self) -> bool:
        return self.status != self.SUCCESS

    def __str__(self) -> str:
        began = time.strftime("%H:%M:%S", time.gmtime(time.time() - time.monotonic() + self.began))
        return f"{began} through {self.node}, after {self.ended - self.began:.1f} s: {self.status} {self.text[:200]}"


Recorded = TypeVar("Recorded", bound=Exchange)


class Traffic(Generic[Recorded]):
    """`client` is a Python program. It gets a node's address and `arguments`, and runs until its input ends."""

    def __init__(self, lab: Lab, kind: type[Recorded], client: Path, *arguments: str) -> None:
        self.lab, self.kind, self.client, self.arguments = lab, kind, client, arguments
        # In the order in which they ended.
        self.requests: list[Recorded] = []
        self.clients: dict[str, tuple[subprocess.Popen[bytes], threading.Thread]] = {}

    def start(self, host: LabHost) -> None:
        """Sends requests to this node, as adding it to a DNS record would."""
        program = [sys.executable, str(self.client), host.address, *self.arguments]
        command = self.lab.command("exec", "c1", "--", *program)
        client = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True)

        def record() -> None:
            for line in client.stdout or ():
                request = self.kind(host.name, **json.loads(line))
                self.requests.append(request)
                if request.failed:
                    logging.info("failed: %s", request)

        recorder = threading.Thread(target=record, daemon=True)
        recorder.start()
        self.clients[host.name] = client, recorder

    def stop(self, host: LabHost) -> None:
        """Sends no more requests to this node. The open ones are finished and recorded."""
        client, recorder = self.clients.pop(host.name)
        if client.stdin:
            client.stdin.close()
        recorder.join()
        expect(client.wait() == 0, f"the client of {host.name} has crashed")

    def since(self, moment: float) -> list[Recorded]:
        return [request for request in self.requests if request.began >= moment]

    def next_requests(self, count: int) -> list[Recorded]:
        """Waits for this number of new requests through each node."""
        now = time.monotonic()

        def check() -> list[Recorded]:
            new = self.since(now)
            for node in self.clients:
                expect(sum(request.node == node for request in new) >= count, f"requests through {node} do not end")
            return new

        return eventually(check)
