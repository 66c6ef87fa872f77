"""What the clients see."""

from dataclasses import dataclass
from pathlib import Path

from tests.lab.traffic import Exchange

CLIENT = Path(__file__).with_name("client.py")


@dataclass(frozen=True)
class Request(Exchange):
    """Its text is the revision for a read, and the container's id for a write."""

    service: str
    # What a write appends. Empty for a read.
    line: str

    def __str__(self) -> str:
        return f"{self.service} at {super().__str__()}"
