"""The applications, and the probes that use each as its clients do."""

import json
import re
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from tests.apps.images import HERE
from tests.apps.network import OUTSIDE_NAME
from tests.apps.project import Project
from tests.lab import expect, name_of, run
from tests.lab.repository import AUTHOR, GIT

EXAMPLES = HERE.parents[1] / "examples"
STACKS = HERE / "stacks"
CURL = ("curl", "--disable", "-sS", "--fail-with-body", "--noproxy", "*", "--max-time", "30")
CURL_CANNOT_CONNECT = 7


@dataclass
class Client:
    """A user on the LAN, who knows only the address of the first host."""

    project: Project
    home: Path
    # Probes write it and read it back. Each stage has another, so that old data cannot stand in for new.
    token: str = ""

    @property
    def server(self) -> str:
        return self.project.host.address

    def run(self, *command: str, stdin: str = "", code: int = 0) -> str:
        isolated = ("env", "--ignore-environment", "PATH=/usr/sbin:/usr/bin", f"HOME={self.home}", "timeout", "90")
        words = self.project.host.lab.command("exec", "c1", "--", *isolated, *command)
        return run(words, stdin=stdin, code=code, cwd=self.home, name=f"`{' '.join(command)}`")

    def http(self, port: int, path: str, *options: str) -> str:
        return self.run(*CURL, *options, f"http://{self.server}:{port}{path}")

    def is_refused(self, port: int) -> str:
        self.run(*CURL, f"http://{self.server}:{port}/", code=CURL_CANNOT_CONNECT)
        return "refused"


Action = Callable[[Client], None]
Question = Callable[[Client], str]


@dataclass(frozen=True)
class Probe:
    ask: Question
    # A part of docker compose's answer. Without it, two broken applications would pass as equal.
    contains: str


@dataclass
class Application:
    directory: Path
    probes: dict[str, Probe] = field(default_factory=dict)
    preparations: list[Action] = field(default_factory=list)
    first_uses: list[Action] = field(default_factory=list)
    # The probes that need a service which watches the first host itself.
    probes_of_host: set[str] = field(default_factory=set)

    def __post_init__(self) -> None:
        APPLICATIONS[self.name] = self
        self.probe("healthy")(containers)

    @property
    def name(self) -> str:
        return self.directory.name

    def images(self) -> set[str]:
        return set(re.findall(r"image: local/(\S+)", (self.directory / "compose.yaml").read_text()))

    def before_first_up(self, action: Action) -> None:
        self.preparations.append(action)

    def after_first_up(self, action: Action) -> None:
        self.first_uses.append(action)

    def probe(self, contains: str) -> Callable[[Question], None]:
        def register(ask: Question) -> None:
            self.probes[name_of(ask)] = Probe(ask, contains)

        return register


def containers(client: Client) -> str:
    running = client.project.containers()
    expect(all(container.healthy for container in running), f"the Engines run {running}")
    counts = Counter(container.service for container in running)
    return ", ".join(f"{count} healthy {service}" for service, count in sorted(counts.items()))


APPLICATIONS: dict[str, Application] = {}

gallery = Application(EXAMPLES / "gallery")


def upload(client: Client, title: str) -> Any:
    return json.loads(client.http(8080, f"/?title={title}", "--data-binary", f"pixels of {title}"))[-1]


def describe(client: Client, picture: Any) -> str:
    return f"{picture['title']} from {picture['sender']}: {client.http(8080, picture['path'])}"


@gallery.after_first_up
def upload_first_picture(client: Client) -> None:
    upload(client, "harbour")


@gallery.probe("pixels of harbour")
def first_picture(client: Client) -> str:
    pictures = json.loads(client.http(8080, "/"))
    expect(pictures, "the gallery is empty")
    return describe(client, pictures[0])


@gallery.probe("pixels of TOKEN")
def new_picture(client: Client) -> str:
    return describe(client, upload(client, client.token))


gitea = Application(EXAMPLES / "gitea")
GITEA_PASSWORD = "branches-and-tags"


def git(client: Client, *arguments: str) -> str:
    """SSH refuses the server if its key has changed since the first use."""
    ssh = f"ssh -F /dev/null -i {client.home}/key -o IdentitiesOnly=yes -o BatchMode=yes"
    ssh += f" -o UserKnownHostsFile={client.home}/known_hosts -o StrictHostKeyChecking=accept-new"
    return client.run(*GIT, *AUTHOR, "-c", f"core.sshCommand={ssh}", *arguments)


def push(client: Client, branch: str) -> None:
    (client.home / "note").write_text(f"a note on {branch}")
    git(client, "add", "note")
    git(client, "commit", "--allow-empty", "-m", branch)
    git(client, "push", f"ssh://git@{client.server}:2222/ann/notes.git", f"HEAD:refs/heads/{branch}")


@gitea.after_first_up
def create_repository(client: Client) -> None:
    user = ("--username", "ann", "--password", GITEA_PASSWORD, "--email", "ann@example.org")
    client.project.command("exec", "-T", "gitea", "gitea", "admin", "user", "create", "--admin", *user)
    client.run("ssh-keygen", "-t", "ed25519", "-N", "", "-f", "key")
    key = {"title": "laptop", "key": (client.home / "key.pub").read_text()}
    for path, body in (("keys", key), ("repos", {"name": "notes"})):
        client.http(3000, f"/api/v1/user/{path}", "-u", f"ann:{GITEA_PASSWORD}", "--json", json.dumps(body))
    git(client, "init", "--initial-branch", "main")
    push(client, "main")


@gitea.probe("a note on main")
def first_commit(client: Client) -> str:
    return client.http(3000, "/api/v1/repos/ann/notes/raw/note?ref=main")


@gitea.probe("a note on TOKEN")
def push_over_ssh(client: Client) -> str:
    push(client, client.token)
    return client.http(3000, f"/ann/notes/raw/branch/{client.token}/note")


etcd = Application(EXAMPLES / "etcd")
ETCD_PORTS = (12379, 22379, 32379)


def etcdctl(client: Client, port: int, *arguments: str) -> str:
    return client.run("etcdctl", "--endpoints", f"{client.server}:{port}", "--command-timeout", "20s", *arguments)


def read_from_each_member(client: Client, key: str) -> str:
    return " ".join(etcdctl(client, port, "get", "--print-value-only", key).strip() for port in ETCD_PORTS)


@etcd.after_first_up
def put_first_key(client: Client) -> None:
    etcdctl(client, ETCD_PORTS[0], "put", "first", "kept")


@etcd.probe("kept kept kept")
def first_key(client: Client) -> str:
    return read_from_each_member(client, "first")


@etcd.probe("TOKEN TOKEN TOKEN")
def new_key(client: Client) -> str:
    etcdctl(client, ETCD_PORTS[1], "put", "latest", client.token)
    return read_from_each_member(client, "latest")


@etcd.probe("started, etcd3")
def members(client: Client) -> str:
    return etcdctl(client, ETCD_PORTS[2], "member", "list")


broker = Application(STACKS / "broker")


def publish(client: Client, topic: str, text: str, *options: str) -> None:
    client.run("mosquitto_pub", "-h", client.server, "-q", "1", "-t", topic, "-m", text, *options)


def receive(client: Client, topic: str) -> str:
    return client.run("mosquitto_sub", "-h", client.server, "-t", topic, "-C", "1", "-W", "10")


@broker.after_first_up
def retain_message(client: Client) -> None:
    publish(client, "door", "locked", "--retain")


@broker.probe("locked")
def retained_message(client: Client) -> str:
    return receive(client, "door")


@broker.probe("TOKEN")
def reply_of_service(client: Client) -> str:
    publish(client, "requests", client.token)
    return receive(client, f"replies/{client.token}")


dns_filter = Application(STACKS / "dns-filter")


def look_up(client: Client, name: str, *options: str) -> str:
    return client.run("dig", "-r", "+short", f"@{client.server}", *options, name)


@dns_filter.probe("0.0.0.0")
def blocked_name(client: Client) -> str:
    return look_up(client, "ads.test")


@dns_filter.probe("0.0.0.0")
def blocked_name_over_tcp(client: Client) -> str:
    return look_up(client, "tracker.test", "+tcp")


@dns_filter.probe("10.")
def forwarded_name(client: Client) -> str:
    return look_up(client, f"{client.token}.{OUTSIDE_NAME}")


@dns_filter.probe("ads.test")
def page_on_loopback(client: Client) -> str:
    return client.project.host_of("page").run(*CURL, "http://127.0.0.1:8053/blocked")


@dns_filter.probe("refused")
def page_from_lan(client: Client) -> str:
    return client.is_refused(8053)


mail = Application(STACKS / "mail")


def send_mail(client: Client, subject: str) -> None:
    envelope = ("--mail-from", "bob@example.org", "--mail-rcpt", "ann@mail.test", "--upload-file", "-")
    message = f"Subject: {subject}\r\n\r\nThe text of {subject}.\r\n"
    client.run(*CURL, *envelope, f"smtp://{client.server}/laptop.test", stdin=message)


def read_mail(client: Client, subject: str) -> str:
    """The text, and the addresses that the message came from."""
    inbox = (*CURL, "-u", "ann:letters")
    found = client.run(*inbox, f"imap://{client.server}/INBOX", "-X", f"UID SEARCH SUBJECT {subject}").split()[2:]
    expect(found, f"the inbox has no message about {subject}")
    message = client.run(*inbox, f"imap://{client.server}/INBOX;UID={found[0]}")
    senders = re.findall(r"^Received: from .*\[([\d.]+)\]", message, re.MULTILINE)
    return f"{message.strip().splitlines()[-1]} From {senders}"


@mail.after_first_up
def send_first_mail(client: Client) -> None:
    send_mail(client, "welcome")


@mail.probe("The text of welcome. From ['10.77.1.253', ")
def first_mail(client: Client) -> str:
    return read_mail(client, "welcome")


@mail.probe("The text of TOKEN. From ['10.77.1.253', ")
def new_mail(client: Client) -> str:
    send_mail(client, client.token)
    return read_mail(client, client.token)


monitoring = Application(STACKS / "monitoring")
monitoring.probes_of_host = {"containers", "new-metric-of-host", "targets", "exporter-from-lan"}


def query(client: Client, expression: str) -> str:
    series = json.loads(client.http(9091, "/api/v1/query", "--data-urlencode", f"query={expression}"))["data"]["result"]
    return "; ".join(sorted(f"{' '.join(one['metric'].values())} = {one['value'][1]}" for one in series))


@monitoring.before_first_up
def create_metrics_of_host(client: Client) -> None:
    (client.project.host.srv / "metrics").mkdir()
    (client.project.host.srv / "metrics/disks.prom").write_text("spare_disks 2\n")


@monitoring.probe("node TOKEN = 1")
def new_metric_of_host(client: Client) -> str:
    (client.project.host.srv / "metrics/stage.prom").write_text(f'stage{{token="{client.token}"}} 1\n')
    return query(client, f'stage{{token="{client.token}"}}')


@monitoring.probe("node = 1; prometheus = 1")
def targets(client: Client) -> str:
    return query(client, "sum by (job) (up)")


@monitoring.probe("h1 = 1")
def watched_hosts(client: Client) -> str:
    """All that Prometheus has ever scraped."""
    return query(client, "max by (nodename) (max_over_time(node_uname_info[1d]))")


@monitoring.probe("Ready")
def prometheus_on_loopback(client: Client) -> str:
    return client.project.host_of("prometheus").run(*CURL, "http://127.0.0.1:9090/-/ready")


@monitoring.probe("refused")
def prometheus_from_lan(client: Client) -> str:
    return client.is_refused(9090)


@monitoring.probe("spare_disks 2")
def exporter_from_lan(client: Client) -> str:
    return "\n".join(line for line in client.http(9100, "/metrics").splitlines() if line.startswith("spare_disks"))


vpn = Application(STACKS / "vpn")


@vpn.before_first_up
def create_key(client: Client) -> None:
    run(["openvpn", "--genkey", "secret", client.project.directory / "key"])


@vpn.probe("10.8.0.2 has reached 10.8.0.1")
def through_tunnel(client: Client) -> str:
    return client.http(8084, "/through-tunnel")


@vpn.probe("10.")
def address_of_client(client: Client) -> str:
    return client.http(8084, "/").split()[0]
