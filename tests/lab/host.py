"""What a test can do with every kind of host."""

import json
from abc import ABC, abstractmethod
from dataclasses import dataclass
from typing import Any

PROJECT_LABEL = "com.docker.compose.project"
SERVICE_LABEL = "com.docker.compose.service"


@dataclass(frozen=True)
class Container:
    """A running container, as its Engine lists it."""

    host: str
    id: str
    stack: str
    service: str
    healthy: bool

    def __repr__(self) -> str:
        return f"{self.service} {self.id} on {self.host}{'' if self.healthy else ' (not healthy)'}"


class Host(ABC):
    """A machine on a lab's LAN, with a Docker Engine and files of its own."""

    def __init__(self, name: str, address: str) -> None:
        self.name, self.address = name, address

    @abstractmethod
    def run(self, *command: str, stdin: str = "") -> str:
        """Runs a command as root. It must succeed."""

    @abstractmethod
    def wharfie(self, *arguments: str, code: int | None = 0) -> str:
        """Runs Wharfie there. Returns its output; with its errors, unless the code is 0."""

    @abstractmethod
    def ask_engine(self, path: str) -> Any:
        """The Engine's answer to a GET request. Wharfie has no part in it."""

    def listing(self, *arguments: str) -> list[Any]:
        return [json.loads(line) for line in self.wharfie(*arguments, "--format", "json").splitlines()]

    def containers(self) -> list[Container]:
        return [
            Container(
                host=self.name,
                id=entry["Id"][:12],
                stack=entry["Labels"].get(PROJECT_LABEL, ""),
                service=entry["Labels"].get(SERVICE_LABEL, ""),
                healthy="(healthy)" in entry["Status"],
            )
            for entry in self.ask_engine("/containers/json")
        ]
