"""Stock Debian servers in QEMU, on the LAN of a lab."""

import json
import shlex
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from tests.lab.checks import complete
from tests.lab.host import Host

# This only ends a run that hangs. Emulated machines on a busy host are many times slower than real ones.
COMMAND_TIMEOUT_S = 900
# The last two only save time under emulation.
KERNEL_ARGUMENTS = "root=/dev/vda rw console=ttyS0 quiet mitigations=off init_on_alloc=0"


def run(command: Sequence[object], *, code: int | None = 0, stdin: str = "", with_stderr: bool = False) -> str:
    """Returns the output of a command that must exit with `code`. `None` accepts any code."""
    done = complete(command, code=code, stdin=stdin, timeout=COMMAND_TIMEOUT_S)
    return (done.stdout + done.stderr if with_stderr else done.stdout).strip()


def init_pid(container: str) -> str:
    """A word for a server's shell: the id of the container's first process."""
    return f"$(cat /run/containerd/io.containerd.runtime.v2.task/moby/{container}*/init.pid)"


class StockServer(Host):
    """`tests/stock/build-image` has written its disk, with the same name and addresses."""

    def __init__(self, number: int, home: Path) -> None:
        super().__init__(f"vm{number}", f"10.99.0.5{number}")
        self.number, self.home = number, home

    @property
    def console(self) -> Path:
        return self.home / f"{self.name}.console"

    def ssh(self, *arguments: str) -> list[object]:
        return [self.home / "laptop", "ssh", self.name, *arguments]

    def pipe(self, source: list[object], script: str) -> None:
        """Runs a script as root, with the output of a command of this machine as its input."""
        line = " | ".join(shlex.join(map(str, command)) for command in (source, self.ssh(script)))
        run(["bash", "-o", "pipefail", "-c", line])

    def sh(self, script: str, *, code: int | None = 0, stdin: str = "") -> str:
        """Runs a script as root. It ends at the first command that fails."""
        return run(self.ssh(f"set -e; {script}"), code=code, stdin=stdin)

    def run(self, *command: str, stdin: str = "") -> str:
        return self.sh(shlex.join(command), stdin=stdin)

    def wharfie(self, *arguments: str, code: int | None = 0) -> str:
        return run(self.ssh(shlex.join(["wharfie", *arguments])), code=code, with_stderr=code != 0)

    def ask_engine(self, path: str) -> Any:
        return json.loads(self.run("curl", "-fsS", "--unix-socket", "/run/docker.sock", f"http://engine{path}"))

    def disconnect(self) -> None:
        run(self.ssh("-O", "exit"), code=None)

    def container(self, stack: str, service: str) -> str:
        """The id of the service's running container on this server, or an empty string."""
        return " ".join(found.id for found in self.containers() if (found.stack, found.service) == (stack, service))

    def in_container(self, container: str, script: str) -> str:
        """Runs a script with a container's files and network. `docker exec` would take seconds longer."""
        return self.sh(
            f"nsenter --target {init_pid(container)} --mount --net --pid --uts /bin/sh -ec {shlex.quote(script)}"
        )

    def start(self, image: Path, lan: str) -> None:
        disk = self.home / f"{self.name}.img"
        run(["cp", "--sparse=always", image / disk.name, disk])
        run(["ip", "-n", lan, "tuntap", "add", self.name, "mode", "tap"])
        run(["ip", "-n", lan, "link", "set", self.name, "master", "lan0", "up"])
        qemu = f"""
            -accel tcg,tb-size=1024 -cpu Nehalem -smp 1 -m 1536 -nodefaults -display none -daemonize
            -device virtio-rng-pci -device virtio-net-pci,netdev=lan,romfile=,mac=52:54:00:77:00:0{self.number}
            -netdev tap,id=lan,ifname={self.name},script=no,downscript=no
        """.split()
        qemu += ["-kernel", f"{image}/vmlinuz", "-initrd", f"{image}/initrd", "-serial", f"file:{self.console}"]
        qemu += ["-append", f"{KERNEL_ARGUMENTS} systemd.hostname={self.name}"]
        qemu += ["-drive", f"file={disk},format=raw,if=virtio,cache=unsafe", "-pidfile", f"{self.home}/{self.name}.pid"]
        run(["nsenter", f"--net=/var/run/netns/{lan}", image / "qemu", *qemu])
