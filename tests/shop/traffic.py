"""The customers, and what they see."""

import json
from functools import cached_property
from pathlib import Path

from tests.lab import Lab
from tests.lab.traffic import Exchange, Traffic


class Request(Exchange):
    SUCCESS = 201

    @cached_property
    def order(self) -> dict[str, str]:
        """The shop's acknowledgement; empty if there was none."""
        return {} if self.failed else json.loads(self.text)


class Customers(Traffic[Request]):
    """Each node has one request open at a time. So all earlier requests have ended when `next_requests` returns."""

    def __init__(self, lab: Lab) -> None:
        self.root_certificate = lab.directory / "root.pem"
        super().__init__(lab, Request, Path(__file__).with_name("client.py"), str(self.root_certificate))
