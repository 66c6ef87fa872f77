"""The means to provoke a problem, and to follow its fix as `status` prints it."""

import json
import re
import shlex
from typing import Any

from tests.lab import Lab, LabHost, eventually, expect

SLEEPER = {"image": "busybox", "init": True, "stop_grace_period": "0s", "command": "sleep 10000"}


class Case:
    """The test of one code. Its stack is `shop`, and the service is `app`."""

    def __init__(self, lab: Lab, code: str) -> None:
        self.lab, self.code = lab, code
        self.fix = ""

    def start(self, hosts: int = 1) -> list[LabHost]:
        self.lab.start([], hosts)
        return list(self.lab.hosts.values())

    def compose(self, settings: dict[str, Any], top: dict[str, Any] | None = None) -> str:
        return json.dumps({"name": "shop", "services": {"app": SLEEPER | settings}, **(top or {})})

    def write(self, settings: dict[str, Any], top: dict[str, Any] | None = None) -> None:
        (self.lab.project / "compose.yaml").write_text(self.compose(settings, top))

    def up(self, settings: dict[str, Any], top: dict[str, Any] | None = None, code: int | None = 0) -> None:
        self.write(settings, top)
        self.lab.hosts["h1"].wharfie("up", "-d", code=code)

    def appears(self, *hosts: LabHost) -> None:
        """Waits until these hosts list the problem; by default all whose agents run."""

        def find(host: LabHost) -> str:
            conditions = host.listing("status")[0]["Conditions"]
            fixes = [str(one["fix"]) for one in conditions if one["code"] == self.code]
            expect(fixes, f"{host.name} lists {conditions}")
            return fixes[0]

        hosts = hosts or tuple(host for host in self.lab.hosts.values() if host.agent)
        self.fix = eventually(lambda: [find(host) for host in hosts])[0]

    def advises(self, words: str) -> None:
        """For what the test has to do in the lab's own way, such as starting a unit."""
        expect(words in self.fix, f"the fix lacks {words!r}: {self.fix}")

    def follow(self, words: str, host: LabHost | None = None, *flags: str, **values: str) -> str:
        """Runs the command of the fix that has these words. `values` replace its placeholders.

        `flags` answer its questions.
        """
        commands = [command for command in re.findall("`wharfie ([^`]*)`", self.fix) if words in command]
        expect(commands, f"the fix has no command with {words!r}: {self.fix}")
        arguments = [re.sub("[A-Z]{3,}", lambda found: values[found[0]], word) for word in shlex.split(commands[0])]
        return (host or self.lab.hosts["h1"]).wharfie(*arguments, *flags)

    def wait_until_well(self) -> None:
        def check() -> None:
            for host in self.lab.hosts.values():
                if host.agent:
                    status = host.wharfie("status")
                    expect(status.startswith("All is well"), f"{host.name} says {status}")

        eventually(check)
