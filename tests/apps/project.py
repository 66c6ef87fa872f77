"""A compose file on a host, under docker compose or under Wharfie."""

import contextlib
import logging
from dataclasses import dataclass
from pathlib import Path

from tests.apps.images import PEERS
from tests.lab import Container, Failure, LabHost, run

LOG_LINES = 15


@dataclass(frozen=True)
class Project:
    name: str
    # Commands run on the first host. No other has the project's files.
    hosts: list[LabHost]
    uses_wharfie: bool

    @property
    def host(self) -> LabHost:
        return self.hosts[0]

    @property
    def has_lost_host(self) -> bool:
        return self.host.name != "h1"

    def host_of(self, service: str) -> LabHost:
        """Where a port on the loopback has to be: on the first host, as long as that exists."""
        running = (self.host.lab.hosts[one.host] for one in self.containers() if one.service == service)
        return next(running, self.host) if self.has_lost_host else self.host

    @property
    def directory(self) -> Path:
        return self.host.srv / self.name

    def command(self, *arguments: str, code: int | None = 0) -> str:
        """Runs a command that both programs have."""
        # After the loss of the first host, none has the file.
        has_file = (self.directory / "compose.yaml").exists()
        arguments = (*(("-f", f"/srv/{self.name}/compose.yaml") if has_file else ("-p", self.name)), *arguments)
        if self.uses_wharfie:
            return self.host.wharfie(*arguments, code=code)
        name = f"`docker-compose {' '.join(arguments)}` on {self.host.name}"
        logging.info("%s", name)
        command = self.host.lab.command("exec", self.host.name, "--", str(PEERS / "docker-compose"), *arguments)
        return run(command, code=code, name=name)

    def containers(self) -> set[Container]:
        """What really runs, according to the Engines."""
        return {container for host in self.hosts for container in host.containers() if container.stack == self.name}

    def evidence(self) -> str:
        parts = []
        for arguments in (["ps", "--all"], ["logs", "--tail", str(LOG_LINES)]):
            with contextlib.suppress(Failure):
                parts.append(f"-- {' '.join(arguments)}\n{self.command(*arguments, code=None)}")
        return "\n".join(parts)
