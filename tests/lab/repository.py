"""A working copy, and `git daemon` on the lab's client."""

import subprocess
from pathlib import Path

from tests.lab import Lab, eventually, expect, run

# No settings of this machine apply.
GIT = ["env", "GIT_CONFIG_GLOBAL=/dev/null", "GIT_CONFIG_NOSYSTEM=1", "no_proxy=*", "git"]
AUTHOR = ["-c", "user.name=test", "-c", "user.email=test@example.org"]


def client_address(lab: Lab) -> str:
    listed = run(lab.command("exec", "c1", "--", "ip", "-o", "-4", "address", "show", "scope", "global"))
    return listed.split()[3].partition("/")[0]


def serve(lab: Lab, machine: str, port: int, *command: str) -> subprocess.Popen[bytes]:
    """Starts a server, and waits until it listens. It ends with the lab at the latest."""
    with (lab.directory / f"server-{machine}-{port}.log").open("w") as log:
        server = subprocess.Popen(
            lab.command("exec", machine, "--", *command), stdin=subprocess.DEVNULL, stdout=log, stderr=log
        )

    def check() -> None:
        listening = run(lab.command("exec", machine, "--", "ss", "-Hltn", f"sport = {port}"))
        expect(listening, f"{command} does not listen: {Path(log.name).read_text()[-500:]}")

    eventually(check)
    return server


class Repository:
    def __init__(self, lab: Lab, directory: Path) -> None:
        self.lab, self.directory = lab, directory
        directory.mkdir(exist_ok=True)
        self.git("init", "--quiet", "--initial-branch=main")

    def git(self, *arguments: str) -> str:
        return run(self.lab.command("exec", "c1", "--", *GIT, *AUTHOR, "-C", str(self.directory), *arguments)).strip()

    def commit(self, subject: str, files: dict[str, str] | None = None) -> str:
        """Commits all changes, and returns the commit's id."""
        for path, text in (files or {}).items():
            (self.directory / path).write_text(text)
        self.git("add", "--all", "--force")
        self.git("commit", "--quiet", "--allow-empty", "--message", subject)
        return self.git("rev-parse", "HEAD")

    def serve(self, port: int = 9418) -> str:
        """Returns its address."""
        options = ("--export-all", f"--port={port}", f"--base-path={self.directory.parent}")
        serve(self.lab, "c1", port, *GIT, "daemon", *options, str(self.directory / ".git"))
        return f"git://{client_address(self.lab)}:{port}/{self.directory.name}"
