"""The test bed: two virtual machines, a laptop and a spare host on the LAN of a lab.

All processes run in the lab's namespaces and all files are in its directory, so `wharfie-lab down` removes them.
"""

import json
import os
import shlex
import shutil
from dataclasses import dataclass
from pathlib import Path

from checks import check, run

SOURCES = Path(__file__).resolve().parent
REPOSITORY = SOURCES.parent.parent
PROGRAMS = Path(os.environ.get("WHARFIE_BIN", REPOSITORY / "target/debug")).resolve()
LABS = Path(os.environ.setdefault("WHARFIE_LAB_DIR", "/var/tmp/wharfie-stock"))
LAB = PROGRAMS / "wharfie-lab"

LAPTOP_ADDRESS = "10.99.0.101"
SPARE_HOST = "h1"
# The last two only save time under emulation.
KERNEL_ARGUMENTS = "root=/dev/vda rw console=ttyS0 quiet mitigations=off init_on_alloc=0"

# The empty /run hides this machine's own Engine and agent from the laptop.
LAPTOP_SCRIPT = """\
#!/bin/sh
# Runs a command on the laptop, in the directory of the application.
exec env -i WHARFIE_LAB_DIR={labs} HOME={home} PATH={home}/bin:/usr/sbin:/usr/bin:/sbin:/bin \\
    WHARFIE_CONFIG=/dev/null WHARFIE_STATE_DIR={home}/state \\
    {lab} exec --lab {name} laptop -- unshare --mount sh -c 'mount -t tmpfs none /run && cd ~/app && exec "$@"' sh "$@"
"""

SSH_CONFIG = """\
User root
IdentityFile {image}/key
IdentitiesOnly yes
UserKnownHostsFile {image}/known_hosts
BatchMode yes
ConnectTimeout 120
ServerAliveInterval 30
# A login takes seconds, so all commands share one.
ControlMaster auto
ControlPersist yes
ControlPath {home}/%n.ssh
"""


def init_pid(container: str) -> str:
    """A word for a server's shell: the id of the container's first process."""
    return f"$(cat /run/containerd/io.containerd.runtime.v2.task/moby/{container}*/init.pid)"


@dataclass(frozen=True)
class Vm:
    """A server. `build-image` has written its disk, with the same name and addresses."""

    number: int
    home: Path

    @property
    def name(self) -> str:
        return f"vm{self.number}"

    @property
    def address(self) -> str:
        return f"10.99.0.5{self.number}"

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

    def disconnect(self) -> None:
        run(self.ssh("-O", "exit"), code=None)

    def container(self, stack: str, service: str) -> str:
        """The id of the service's running container on this server, or an empty string."""
        labels = {"com.docker.compose.project": stack, "com.docker.compose.service": service}
        listed = json.loads(self.sh("curl -fsS --unix-socket /run/docker.sock http://engine/containers/json"))
        return " ".join(entry["Id"][:12] for entry in listed if labels.items() <= entry["Labels"].items())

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


class Bed:
    """A lab with the laptop's home directory in it."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.home = LABS / name / "stock"
        self.vm1, self.vm2 = self.vms = (Vm(1, self.home), Vm(2, self.home))

    @staticmethod
    def existing() -> list["Bed"]:
        """The beds that earlier runs have left."""
        return [Bed(home.parent.name) for home in LABS.glob("*/stock")]

    @staticmethod
    def create() -> "Bed":
        bed = Bed(run([LAB, "up", "1", "--client", "laptop", "--subnet", "10.99.0.0/24"]).split()[0])
        bed.home.mkdir()
        return bed

    def remove(self) -> None:
        run([LAB, "down", "--lab", self.name])

    def set_up_laptop(self, image: Path) -> None:
        shutil.copytree(SOURCES / "app", self.home / "app")
        hosts = "".join(f"Host {vm.name}\n  HostName {vm.address}\n" for vm in self.vms)
        (self.home / "ssh_config").write_text(SSH_CONFIG.format(image=image, home=self.home) + hosts)

        ssh = shutil.which("ssh")
        check(ssh, "ssh is missing: run `scripts/prerequisites stock`")
        paths = {key: shlex.quote(str(path)) for key, path in {"labs": LABS, "home": self.home, "lab": LAB}.items()}
        (self.home / "bin").mkdir()
        for name, script in {
            "laptop": LAPTOP_SCRIPT.format(name=self.name, **paths),
            # ssh ignores $HOME.
            "bin/ssh": f'#!/bin/sh\nexec {ssh} -F {paths["home"]}/ssh_config "$@"\n',
        }.items():
            (self.home / name).write_text(script)
            (self.home / name).chmod(0o755)
        # The servers decrypt, hash and copy every byte of it.
        run(["strip", "-o", self.home / "bin/wharfie", PROGRAMS / "wharfie"])

    def laptop(self, *command: object, code: int | None = 0, stdin: str = "", with_stderr: bool = False) -> str:
        return run([self.home / "laptop", *command], code=code, stdin=stdin, with_stderr=with_stderr)

    def wharfie(self, arguments: str, *, code: int | None = 0, stdin: str = "") -> str:
        """Runs Wharfie on the laptop, and returns all that the user sees."""
        return self.laptop("wharfie", *shlex.split(arguments), code=code, stdin=stdin, with_stderr=True)

    def curl(self, *arguments: object) -> str:
        return self.laptop("curl", "--silent", "--show-error", "--fail", "--max-time", "60", *arguments)

    def spare_host(self, *command: object) -> str:
        """Runs a command on the lab's own host. `DOCKER_HOST` names the Engine that the lab has started there."""
        home = self.home / SPARE_HOST
        home.mkdir(mode=0o700, exist_ok=True)
        variables = [
            f"WHARFIE_SOCKET={home}/agent.sock",
            f"WHARFIE_STATE_DIR={home}",
            f"WHARFIE_CONFIG={home}/settings",
        ]
        path = f"PATH={self.home}/bin:{os.environ['PATH']}"
        return run(
            [LAB, "exec", "--lab", self.name, SPARE_HOST, "--", "env", f"HOME={home}", path, *variables, *command]
        )

    def other(self, vm: Vm) -> Vm:
        return self.vm2 if vm == self.vm1 else self.vm1
