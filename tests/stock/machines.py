"""The test bed: two virtual machines, a laptop and a spare host on the LAN of a lab.

All processes run in the lab's namespaces and all files are in its directory, so `wharfie-lab down` removes them.
"""

import os
import shlex
import shutil
from pathlib import Path

from tests.lab import StockServer, expect
from tests.lab.stock import run

SOURCES = Path(__file__).resolve().parent
REPOSITORY = SOURCES.parent.parent
PROGRAMS = Path(os.environ.get("WHARFIE_BIN", REPOSITORY / "target/debug")).resolve()
LABS = Path(os.environ.setdefault("WHARFIE_LAB_DIR", "/var/tmp/wharfie-stock"))
LAB = PROGRAMS / "wharfie-lab"

LAPTOP_ADDRESS = "10.99.0.101"
SPARE_HOST = "h1"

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


class Bed:
    """A lab with the laptop's home directory in it."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.home = LABS / name / "stock"
        self.vm1, self.vm2 = self.vms = (StockServer(1, self.home), StockServer(2, self.home))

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
        expect(ssh, "ssh is missing: run `scripts/prerequisites stock`")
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

    def other(self, vm: StockServer) -> StockServer:
        return self.vm2 if vm == self.vm1 else self.vm1
