"""Gitea on the lab's client, and a receiver of Wharfie's notifications beside it."""

import json
import os
from pathlib import Path
from typing import Any

from tests.lab import Lab, LabHost, eventually, expect, run
from tests.lab.inbox import Inbox
from tests.lab.repository import Repository, client_address, serve

PASSWORD = "password-of-the-test"
SETTINGS = """
RUN_USER = nobody
[server]
ROOT_URL = http://{address}:3000/
START_SSH_SERVER = true
BUILTIN_SSH_SERVER_USER = git
SSH_PORT = 2222
OFFLINE_MODE = true
[database]
DB_TYPE = sqlite3
[security]
INSTALL_LOCK = true
[git.config]
; As loose objects, the 140 MB of the shop's programs would be compressed again for each fetch.
receive.unpackLimit = 1
[webhook]
ALLOWED_HOST_LIST = private
[cron.update_checker]
ENABLED = false
[log]
LEVEL = Warn
"""


class Forge:
    def __init__(self, lab: Lab) -> None:
        self.lab, self.address = lab, client_address(lab)
        home = lab.directory / "gitea"
        home.mkdir()
        lab.directory.chmod(0o755)
        (home / "app.ini").write_text(SETTINGS.format(address=self.address))
        # Its hooks run the program too, and its user may not be able to enter this checkout.
        run(["cp", os.environ["WHARFIE_GITEA"], str(home / "gitea")])
        run(["chown", "-R", "65534:65534", str(home)])
        as_nobody = ["setpriv", "--reuid=65534", "--regid=65534", "--clear-groups", "env", "--ignore-environment"]
        environment = ["PATH=/usr/bin:/bin", "USER=nobody", f"HOME={home}", f"GITEA_WORK_DIR={home}"]
        gitea = [*as_nobody, f"--chdir={home}", *environment, str(home / "gitea"), "--config", str(home / "app.ini")]
        serve(lab, "c1", 3000, *gitea, "web")
        user = ("--username", "ann", "--password", PASSWORD, "--email", "ann@example.org")
        run([*gitea, "admin", "user", "create", *user, "--must-change-password=false"])
        self.token_file = lab.directory / "token"
        self.token_file.write_text(self.post("users/ann/tokens", name="wharfie", scopes=["write:repository"])["sha1"])
        inbox = Inbox(lab, 9000)
        self.notices, self.receiver = inbox.file, inbox.url

    def get(self, path: str, *options: str) -> Any:
        options = ("-sS", "--fail-with-body", "--noproxy", "*", "-u", f"ann:{PASSWORD}", *options)
        answer = run(self.lab.command("exec", "c1", "--", "curl", *options, f"http://127.0.0.1:3000/api/v1/{path}"))
        return json.loads(answer)

    def post(self, path: str, **body: object) -> Any:
        return self.get(path, "--json", json.dumps(body))

    def wait_for_status(self, name: str, commit: str, stack: str, state: str) -> dict[str, Any]:
        def check() -> dict[str, Any]:
            statuses = self.get(f"repos/ann/{name}/commits/{commit}/status?limit=50")["statuses"] or []
            found = [status for status in statuses if status["context"] == f"wharfie/{stack}"]
            expect([status["status"] for status in found] == [state], f"Gitea has {found} for {commit}, not {state}")
            return dict(found[0])

        return eventually(check)

    def create(self, name: str, directory: Path) -> Repository:
        """A private repository, and a working copy that pushes there."""
        self.post("user/repos", name=name, private=True, default_branch="main")
        repository = Repository(self.lab, directory)
        repository.git("remote", "add", "origin", f"http://ann:{PASSWORD}@127.0.0.1:3000/ann/{name}.git")
        repository.git("config", "push.default", "current")
        return repository

    def url(self, name: str) -> str:
        return f"http://{self.address}:3000/ann/{name}.git"

    def add_webhook(self, name: str, host: LabHost, secret: str, kind: str = "json") -> None:
        config = {"url": f"http://{host.address}:7701/v1/git/{name}/webhook", "content_type": kind, "secret": secret}
        self.post(f"repos/ann/{name}/hooks", type="gitea", active=True, events=["push", "delete"], config=config)

    def notified(self, event: str, word: str) -> int:
        """The number of notifications of a kind with a word in their text."""
        notices = map(json.loads, self.notices.read_text().splitlines())
        return sum(notice["event"] == event and word in notice["text"] for notice in notices)


FORGES: dict[Lab, Forge] = {}


def forge_of(lab: Lab) -> Forge:
    if lab not in FORGES:
        FORGES[lab] = Forge(lab)
    return FORGES[lab]


def printed(output: str, label: str) -> str:
    """The value after a label in the output of `wharfie git add`."""
    return output.partition(f"{label}:")[2].splitlines()[0].strip()
