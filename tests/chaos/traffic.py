"""A client for each node, and the record of their requests."""

import json
import subprocess
import sys
import threading
import time
from dataclasses import dataclass
from pathlib import Path

from tests.lab import Lab, LabHost, expect


@dataclass(frozen=True)
class Request:
    node: str
    service: str
    # What a write appends. Empty for a read.
    line: str
    # 0 without a response.
    status: int
    # The revision for a read, and the container's id for a write.
    text: str
    began: float
    ended: float

    @property
    def failed(self) -> bool:
        return self.status != 200

    def __str__(self) -> str:
        began = time.strftime("%H:%M:%S", time.gmtime(time.time() - time.monotonic() + self.began))
        took = self.ended - self.began
        return f"{began} {self.service} through {self.node}, after {took:.1f} s: {self.status} {self.text[:120]}"


class Traffic:
    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        # In the order in which they ended.
        self.requests: list[Request] = []
        self.clients: dict[str, tuple[subprocess.Popen[bytes], threading.Thread]] = {}

    def start(self, host: LabHost) -> None:
        program = [sys.executable, str(Path(__file__).with_name("client.py")), host.address]
        command = self.lab.command("exec", "c1", "--", *program)
        client = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True)

        def record() -> None:
            for line in client.stdout or ():
                self.requests.append(Request(host.name, **json.loads(line)))

        recorder = threading.Thread(target=record, daemon=True)
        recorder.start()
        self.clients[host.name] = client, recorder

    def stop(self, host: LabHost) -> None:
        """The open requests are finished and recorded."""
        client, recorder = self.clients.pop(host.name)
        if client.stdin:
            client.stdin.close()
        recorder.join()
        expect(client.wait() == 0, f"the client of {host.name} has crashed")

    def since(self, moment: float) -> list[Request]:
        return [request for request in self.requests if request.began >= moment]
