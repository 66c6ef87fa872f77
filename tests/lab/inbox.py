"""A webhook on the lab's client, and what it has been told."""

import json
import sys
from pathlib import Path
from typing import Any

from tests.lab.checks import WAIT_TIMEOUT_SECONDS, eventually, expect
from tests.lab.namespaces import Lab
from tests.lab.repository import client_address, serve

# They end without a message.
EVENTS = ("failover", "rolled-back", "update-failed", "edit-overwritten", "notify-failed")


class Inbox:
    def __init__(self, lab: Lab, port: int) -> None:
        self.file = lab.directory / f"inbox-{port}"
        self.file.touch()
        serve(lab, "c1", port, sys.executable, str(Path(__file__).with_name("receiver.py")), str(self.file), str(port))
        self.url = f"http://{client_address(lab)}:{port}/"

    def messages(self) -> list[Any]:
        """All but tests. A line without its end is still being written."""
        lines = self.file.read_text().split("\n")[:-1]
        return [message for message in map(json.loads, lines) if message["event"] != "test"]

    def conditions(self, since: float = 0) -> list[Any]:
        """Those in all messages that began after a time in seconds since 1970."""
        found = (condition for message in self.messages() for condition in message["conditions"])
        return [condition for condition in found if condition["since"] >= since * 1000]

    def unresolved(self) -> set[tuple[str, str]]:
        """Code and subject of the problems that have begun and not ended."""
        last = {(condition["code"], condition["subject"]): condition["ended"] for condition in self.conditions()}
        return {key for key, ended in last.items() if not ended and key[0] not in EVENTS}

    def wait_for(self, code: str, since: float) -> None:
        def check() -> None:
            codes = [condition["code"] for condition in self.conditions(since)]
            expect(code in codes, f"the receiver was not told of {code}, only of {codes}")

        eventually(check)

    def wait_until_resolved(self, timeout: float = WAIT_TIMEOUT_SECONDS) -> None:
        eventually(lambda: expect(not self.unresolved(), f"no message says that {self.unresolved()} ended"), timeout)
