"""Shared parts of the cluster benchmarks: lab hosts, the events of their Engines, and agents or a swarm on
them."""
import collections
import contextlib
import http.client
import json
import os
import pathlib
import socket
import statistics
import subprocess
import sys
import threading
import time
from urllib.parse import quote

ROOT = pathlib.Path(__file__).resolve().parent.parent
TARGET = pathlib.Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"))
LABEL = "bench.task"
Event = collections.namedtuple("Event", "time host action container task")


def say(text):
    print(text, file=sys.stderr, flush=True)


def load():
    return f"load {os.getloadavg()[0]:.1f}"


GROUP_NICE = None


def prioritize(pid="self"):
    """Gives a process and its children the nice value of `set_priority`, relative to the rest of the
    machine."""
    with contextlib.suppress(OSError):
        if GROUP_NICE is not None:
            pathlib.Path(f"/proc/{pid}/autogroup").write_text(str(GROUP_NICE))


def set_priority(nice):
    """Sets the nice value of this script, of all that it starts, and of all that it measures."""
    global GROUP_NICE
    GROUP_NICE = nice
    if nice is not None:
        with contextlib.suppress(PermissionError):
            os.setsid()
        prioritize()


def processes(word, name):
    """The ids of all processes of a program that have this word in their command line."""
    for one in pathlib.Path("/proc").glob("[0-9]*/cmdline"):
        with contextlib.suppress(OSError):
            words = one.read_bytes().decode(errors="replace").split("\0")
            if pathlib.Path(words[0]).name == name and any(word in w for w in words):
                yield int(one.parent.name)


def run(command, **options):
    done = subprocess.run(list(map(str, command)), capture_output=True, text=True, **options)
    if done.returncode != 0:
        raise RuntimeError(f"{' '.join(map(str, command))}: {done.stderr}{done.stdout}")
    return done.stdout.strip()


def load_program(tmp):
    """Builds a static program that serves connections or opens them."""
    path = pathlib.Path(tmp) / "net_load"
    source = ROOT / "crates/hostnet/examples/net_load.rs"
    run(["rustc", "--edition", "2024", "-O", "-C", "target-feature=+crt-static", "-o", path, source])
    return path


class Host:
    """A host of the lab with its Engine."""

    def __init__(self, lab, words):
        self.lab = lab
        self.name, self.address, self.url = words
        self.path = self.url.removeprefix("unix://")

    def command(self, *command):
        return [self.lab.program, "exec", "--lab", self.lab.name, self.name, "--", *command]

    def prioritize(self):
        for pid in processes(self.path.removesuffix("docker.sock"), "dockerd"):
            prioritize(pid)

    def docker(self, *args, **options):
        return run(["docker", "-H", self.url, *args], **options)

    def open(self, method, url, body=None):
        connection = http.client.HTTPConnection("engine")
        connection.sock = socket.socket(socket.AF_UNIX)
        connection.sock.connect(self.path)
        data = None if body is None else json.dumps(body)
        connection.request(method, "/v1.41" + url, data, {"Content-Type": "application/json"})
        response = connection.getresponse()
        if response.status >= 400:
            raise RuntimeError(f"{method} {url}: {response.status} {response.read().decode()}")
        return connection, response

    def call(self, method, url, body=None):
        connection, response = self.open(method, url, body)
        with contextlib.closing(connection):
            text = response.read()
        return json.loads(text) if text else None


class Lab:
    """Hosts with the same image, and the state of all containers according to the events of their Engines."""

    def __init__(self, program, kind, count, client=None):
        self.program = program
        made = run([program, "up", count, "--engine", kind, *(["--client", client] if client else [])]).splitlines()
        self.name = made[0].split()[0]
        machines = [line.split() for line in made[1:]]
        self.hosts = [Host(self, words) for words in machines if len(words) == 3]
        first, *others = self.hosts
        image = subprocess.run(["docker", "-H", first.url, "save", "busybox"], check=True, capture_output=True).stdout
        for host in others:
            subprocess.run(["docker", "-H", host.url, "load", "-q"], input=image, check=True, capture_output=True)
        self.image = first.call("GET", "/images/busybox/json")["Id"]
        self.version = first.call("GET", "/version")["Version"]
        self.changed = threading.Condition()
        # The tasks of running and of existing containers, by host and container id.
        self.running, self.existing = {}, {}
        self.last, self.events = 0.0, []
        for host in self.hosts:
            self.watch(host)

    def load_image(self, image, load_program):
        """Loads an image that holds only this program, the same one on all hosts."""
        packed = subprocess.run(["tar", "-C", load_program.parent, "-c", load_program.name], check=True, capture_output=True).stdout
        first, *others = self.hosts
        subprocess.run(["docker", "-H", first.url, "import", "-", f"{image}:latest"], input=packed, check=True, capture_output=True)
        saved = subprocess.run(["docker", "-H", first.url, "save", image], check=True, capture_output=True).stdout
        for host in others:
            subprocess.run(["docker", "-H", host.url, "load", "-q"], input=saved, check=True, capture_output=True)

    def down(self):
        subprocess.run([self.program, "down", "--lab", self.name], capture_output=True)

    def run(self, *args):
        """Runs a command of the lab."""
        run([self.program, args[0], "--lab", self.name, *args[1:]])

    def watch(self, host):
        """Follows the events of an Engine until it ends."""
        query = http_query({"type": ["container"]})
        connection, response = host.open("GET", f"/events?filters={query}")
        with self.changed:
            for old in [k for k in self.existing if k[0] == host.name]:
                self.existing.pop(old)
                self.running.pop(old, None)
            for found in host.call("GET", "/containers/json?all=1"):
                key = (host.name, found["Id"])
                self.existing[key] = task(found["Labels"])
                if found["State"] == "running":
                    self.running[key] = self.existing[key]

        def follow():
            with contextlib.suppress(OSError, http.client.HTTPException, ValueError), contextlib.closing(connection):
                while line := response.readline():
                    self.note(host.name, json.loads(line))

        threading.Thread(target=follow, daemon=True).start()

    def note(self, host, event):
        key = (host, event["Actor"]["ID"])
        name = task(event["Actor"]["Attributes"])
        with self.changed:
            match event["Action"]:
                case "create":
                    self.existing[key] = name
                case "start":
                    self.existing[key] = self.running[key] = name
                case "die":
                    self.running.pop(key, None)
                case "destroy":
                    self.running.pop(key, None)
                    self.existing.pop(key, None)
                case _:
                    return
            self.last = event["timeNano"] / 1e9
            self.events.append(Event(self.last, host, event["Action"], event["Actor"]["ID"], name))
            self.changed.notify_all()

    def wait_until(self, condition, timeout=180):
        """Waits for a condition, and returns the time of the event that fulfilled it."""
        deadline = time.monotonic() + timeout
        with self.changed:
            while not condition():
                if not self.changed.wait(deadline - time.monotonic()) and time.monotonic() > deadline:
                    places = collections.Counter(host for host, _ in self.running)
                    raise RuntimeError(f"timed out: running {dict(places)}, existing {len(self.existing)}")
            return self.last

    def tasks(self, *hosts):
        """The tasks that run on these hosts."""
        return {t for (host, _), t in self.running.items() if host in hosts}

    def names(self, but=None):
        return [h.name for h in self.hosts if h.name != but]

    def wait_for_tasks(self, count):
        """Waits until this number of tasks runs, each of them once, and checks again after a while."""
        names = self.names()

        def all_run():
            # Stopped containers do not count, because Swarm keeps them.
            return len(self.running) == count and len(self.tasks(*names)) == count

        while True:
            self.wait_until(all_run)
            time.sleep(2)
            with self.changed:
                if all_run():
                    return


def http_query(filters):
    return quote(json.dumps(filters))


def task(labels):
    """The task of a container, whether Swarm, a benchmark or Wharfie created it."""
    if swarm := labels.get("com.docker.swarm.task.name"):
        return "-".join(swarm.split(".")[:2])
    return labels.get(LABEL) or f'{labels.get("com.docker.compose.service")}-{labels.get("com.docker.compose.container-number")}'


class Agents:
    """One agent on each host, joined to one cluster."""

    def __init__(self, lab, program, tmp, level, hosts=None):
        self.lab, self.program, self.tmp, self.level = lab, program, pathlib.Path(tmp), level
        self.hosts = hosts or lab.hosts
        # Further arguments of the agents.
        self.settings = []
        self.agents = {}
        self.joined = False
        self.directory = self.tmp / "bench"
        self.directory.mkdir()

    def home(self, host):
        return self.tmp / host.name

    def on(self, host, *args):
        home = self.home(host)
        # `exec` sets DOCKER_HOST. With it, a command would only reach this one Engine.
        env = ["env", "-u", "DOCKER_HOST", f"WHARFIE_SOCKET={home}/w.sock", f"WHARFIE_STATE_DIR={home}/state"]
        return host.command(*env, self.program, *args)

    def cli(self, *args, host=None):
        return run(self.on(host or self.lab.hosts[0], *args), cwd=self.directory)

    def start(self, host):
        home = self.home(host)
        home.mkdir(exist_ok=True)
        (home / "w.sock").unlink(missing_ok=True)
        command = self.on(host, "agent", "--log-level", self.level, "--node-name", host.name, "--engine", host.url, *self.settings)
        with open(home / "log", "a") as log:
            self.agents[host.name] = subprocess.Popen(list(map(str, command)), stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        until((home / "w.sock").exists)

    def wait_until_all_up(self):
        """Waits until every node sees every node as up."""
        count = len(self.hosts)
        until(lambda: all(self.cli("node", "ls", host=h).count(" up ") == count for h in self.hosts))

    @contextlib.contextmanager
    def active(self):
        """Runs the cluster while the context is open."""
        try:
            for host in self.hosts:
                self.start(host)
            if not self.joined:
                first, *others = self.hosts
                for other in others:
                    self.cli("join", self.cli("token", host=first), host=other)
                self.joined = True
            self.wait_until_all_up()
            yield
        finally:
            for agent in self.agents.values():
                agent.terminate()
            for agent in self.agents.values():
                agent.wait()


def until(condition, timeout=60):
    deadline = time.monotonic() + timeout
    while not condition():
        if time.monotonic() > deadline:
            raise RuntimeError(f"timed out after {timeout} s")
        time.sleep(0.02)


class Swarms:
    """A swarm of all hosts. All of them are managers, except the second one of two."""

    def __init__(self, lab):
        self.lab = lab

    @contextlib.contextmanager
    def active(self):
        """Runs the cluster while the context is open."""
        first, *others = hosts = self.lab.hosts
        kind = "manager" if len(hosts) > 2 else "worker"
        try:
            first.docker("swarm", "init", "--advertise-addr", first.address)
            token = first.docker("swarm", "join-token", "-q", kind)
            for host in others:
                host.docker("swarm", "join", "--advertise-addr", host.address, "--token", token, f"{first.address}:2377")
            self.wait_until_healthy()
            yield
        finally:
            for host in reversed(hosts):
                subprocess.run(["docker", "-H", host.url, "swarm", "leave", "--force"], capture_output=True)

    def nodes(self):
        for host in self.lab.hosts:
            with contextlib.suppress(RuntimeError):
                listed = host.docker("node", "ls", "--format", "{{.Hostname}} {{.Status}} {{.ManagerStatus}}")
                return [line.split() for line in listed.splitlines()]
        return []

    def wait_until_healthy(self):
        until(lambda: [n[1] for n in self.nodes()] == ["Ready"] * len(self.lab.hosts))


def percentile(values, share):
    ordered = sorted(values)
    return ordered[min(len(ordered) - 1, int(len(ordered) * share / 100))]


def spread(values):
    if not values:
        return "–"
    return f"{statistics.median(values):.2f} ({min(values):.2f}–{max(values):.2f})"


def idle(wharfie, seconds):
    """Memory in MiB, and processor time in percent, of each agent."""
    time.sleep(5)
    pids = []
    for host in wharfie.hosts:
        info = ask(wharfie, host, "GET", "/v1/info")
        pids.append(info["pid"])

    def ticks(pid):
        fields = pathlib.Path(f"/proc/{pid}/stat").read_text().rsplit(") ", 1)[1].split()
        return int(fields[11]) + int(fields[12])

    before = [ticks(pid) for pid in pids]
    time.sleep(seconds)
    used = [(ticks(pid) - b) / os.sysconf("SC_CLK_TCK") / seconds * 100 for pid, b in zip(pids, before)]
    memory = [int(pathlib.Path(f"/proc/{pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE") / 2**20 for pid in pids]
    return statistics.median(memory), statistics.median(used)


def share_of_a_core(pid, seconds, interval, each_interval):
    """The processor time of a process in percent, while something is done at every interval."""
    def used():
        fields = pathlib.Path(f"/proc/{pid}/stat").read_text().rsplit(") ", 1)[1].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    before, began = used(), time.monotonic()
    for i in range(max(1, round(seconds / interval))):
        each_interval()
        time.sleep(max(0, began + (i + 1) * interval - time.monotonic()))
    return (used() - before) / (time.monotonic() - began) * 100


def ask(wharfie, host, method, path, body=None):
    connection = http.client.HTTPConnection("agent")
    connection.sock = socket.socket(socket.AF_UNIX)
    connection.sock.connect(str(wharfie.home(host) / "w.sock"))
    connection.request(method, path, None if body is None else json.dumps(body), {"Content-Type": "application/json"})
    response = connection.getresponse()
    text = response.read()
    connection.close()
    if response.status >= 400:
        raise RuntimeError(f"{method} {path}: {response.status} {text.decode()}")
    return json.loads(text)
