"""What the suites share: hosts to test on, and the means to run commands and wait for conditions.

A `Host` is a `LabHost`, which is made of namespaces and starts in a second, or a `StockServer` in QEMU.
"""

from tests.lab.checks import Failure, eventually, expect, run
from tests.lab.host import Container, Host
from tests.lab.namespaces import Lab, LabHost, programs
from tests.lab.scenarios import name_of, run_scenarios
from tests.lab.stock import StockServer

__all__ = [
    "Container",
    "Failure",
    "Host",
    "Lab",
    "LabHost",
    "StockServer",
    "eventually",
    "expect",
    "name_of",
    "programs",
    "run",
    "run_scenarios",
]
