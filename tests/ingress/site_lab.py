"""Three hosts, and a client that also runs the servers of the internet: BIND, Pebble and mocks."""

import base64
import contextlib
import json
import os
import signal
import subprocess
import sys
import tarfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from tests.lab import Failure, Lab, LabHost, eventually, expect, run

HERE = Path(__file__).resolve().parent
PEERS = Path(os.environ["WHARFIE_PEERS"])
TSIG_SECRET = base64.b64encode(b"a key that only this test knows.").decode()
ZONE = "$TTL 5\n@ SOA ns admin 1 60 60 600 5\n@ NS ns\nns A {server}\n"
# It knows no server outside of the lab.
NAMED = """options {{ directory "{place}"; listen-on {{ any; }}; listen-on-v6 {{ none; }};
    pid-file none; session-keyfile none;
    allow-recursion {{ any; }}; dnssec-validation no; max-ncache-ttl 1; max-cache-ttl 1; }};
controls {{ }};
key acme {{ algorithm hmac-sha256; secret "{secret}"; }};
zone "." {{ type hint; file "root"; }};
zone "example.org" {{ type primary; file "org"; allow-update {{ key acme; }}; }};
zone "example.com" {{ type primary; file "com"; allow-update {{ key acme; }}; }};
zone "cluster.example.net" {{ type forward; forward only; forwarders {{ {node}; }}; }};
"""


class Site:
    def __init__(self, lab: Lab) -> None:
        self.lab, self.place = lab, lab.project
        self.hosts = list(lab.hosts.values())
        self.h1 = self.hosts[0]
        self.client = self.on_client("ip", "-4", "-o", "address", "show", "scope", "global").split()[3].split("/")[0]
        self.certificate = self.make_certificate("server", f"IP:{self.client}")
        self.servers: list[subprocess.Popen[bytes]] = []

    def on_client(self, *command: str, stdin: str = "") -> str:
        return run(self.lab.command("exec", "c1", "--", *command), stdin=stdin)

    def write(self, name: str, content: object) -> Path:
        path = self.place / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(content if isinstance(content, str) else json.dumps(content, indent=1))
        return path

    def make_certificate(self, name: str, names: str, *, is_ca: bool = False) -> Path:
        """Writes NAME.pem and NAME.key."""
        path = self.place / f"{name}.pem"
        key = [
            "-newkey",
            "ec",
            "-pkeyopt",
            "ec_paramgen_curve:P-256",
            "-nodes",
            "-keyout",
            str(path.with_suffix(".key")),
        ]
        extensions = ["-addext", f"subjectAltName={names}", "-addext", f"basicConstraints=CA:{str(is_ca).upper()}"]
        run(["openssl", "req", "-x509", *key, "-subj", f"/CN={path.stem}", *extensions, "-out", str(path)])
        return path

    def start(self, name: str, *command: str, port: int) -> None:
        """Starts a server on the client. Its output is in NAME.log."""
        with (self.place / f"{name}.log").open("w") as log:
            self.servers.append(
                subprocess.Popen(self.lab.command("exec", "c1", "--", *command), stdout=log, stderr=log)
            )
        eventually(lambda: expect(f":{port} " in self.on_client("ss", "-ltn"), f"{name} does not listen"))

    def log(self, name: str) -> str:
        return (self.place / f"{name}.log").read_text()

    def start_bind(self, records: str = "") -> None:
        self.write("bind/root", ". 5 NS root.\nroot. 5 A 127.0.0.1\n")
        self.write("bind/org", ZONE.format(server=self.client))
        self.write("bind/com", ZONE.format(server=self.client) + records)
        text = NAMED.format(place=self.place / "bind", secret=TSIG_SECRET, node=self.h1.address)
        self.start("bind", "/usr/sbin/named", "-g", "-n1", "-c", str(self.write("bind/named.conf", text)), port=53)

    def records(self, name: str) -> list[str]:
        return [line for line in self.on_client("dig", "+short", "@127.0.0.1", name, "TXT").split() if line[0] == '"']

    def start_pebble(self, port: int = 14000, **settings: object) -> str:
        """Returns the URL of its directory."""
        files = {"certificate": str(self.certificate), "privateKey": str(self.certificate.with_suffix(".key"))}
        addresses = {"listenAddress": f":{port}", "managementListenAddress": f":{port + 1000}"}
        config = self.write(f"pebble{port}.json", {"pebble": {**addresses, **files, "httpPort": 80, **settings}})
        quick = ("PEBBLE_VA_NOSLEEP=1", "PEBBLE_WFE_NONCEREJECT=0", "PEBBLE_AUTHZREUSE=0")
        self.start(
            f"pebble{port}", "env", *quick, "pebble", "-dnsserver", "127.0.0.1:53", "-config", str(config), port=port
        )
        return f"https://{self.client}:{port}/dir"

    def load_image(self, name: str, program: str) -> None:
        """An image with a program of another project, or with `task.py`. That one needs /usr of this machine."""
        archive = self.lab.directory / "image.tar"
        with tarfile.open(archive, "w") as tar:
            if program == "task.py":
                for path in ("/bin", "/lib", "/lib64", "/etc/ld.so.cache"):
                    tar.add(path)
            else:
                # Go's position-independent programs need the loader, and no library.
                for loader in Path("/").glob("lib*/ld-linux-*.so.?"):
                    tar.add(loader.resolve(), str(loader))
            tar.add((HERE if program == "task.py" else PEERS / "bin").joinpath(program).resolve(), program)
        start = ["/usr/bin/python3", "/task.py"] if program == "task.py" else [f"/{program}"]
        self.h1.run("docker", "import", "--change", f"ENTRYPOINT {json.dumps(start)}", str(archive), name)

    def compose(self, project: str, *arguments: str) -> str:
        return self.h1.run("env", "-C", str(self.place / project), "docker-compose", *arguments)

    def ask_all(self, host: LabHost, requests: list[dict[str, Any]]) -> list[dict[str, Any]]:
        command = (sys.executable, "-B", str(HERE / "client.py"), host.address)
        return json.loads(self.on_client(*command, stdin=json.dumps(requests)))

    def ask(self, host: LabHost, url: str, **more: object) -> dict[str, Any]:
        return self.ask_all(host, [{"url": url, **more}])[0]

    def wait_for(self, host: LabHost, url: str, status: int, **more: object) -> dict[str, Any]:
        def check() -> dict[str, Any]:
            answer = self.ask(host, url, **more)
            expect(answer.get("status") == status, f"{url} at {host.name}: {answer}")
            return answer

        return eventually(check)


@contextlib.contextmanager
def site_lab() -> Iterator[Site]:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    lab, site = Lab(), None
    try:
        lab.project.mkdir()
        lab.start([])
        site = Site(lab)
        yield site
    except Failure:
        logs = [
            *lab.directory.glob("h*/agent.log"),
            *lab.directory.glob("h*/state/proxy.log"),
            *lab.project.glob("*.log"),
        ]
        for log in logs:
            print(
                f"--- {log.relative_to(lab.directory)}", *log.read_text().splitlines()[-8:], sep="\n", file=sys.stderr
            )
        raise
    finally:
        for server in site.servers if site else []:
            server.kill()
            server.wait()
        lab.remove()
