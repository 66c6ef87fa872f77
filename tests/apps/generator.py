"""Random compose files, which docker compose can run. A seed always gives the same file."""

import ipaddress
import json
import random
from dataclasses import dataclass, field
from typing import Any

SERVICES = ("db", "cache", "api", "web")
# A large file has as many services as Mailcow.
LARGE_SERVICES = 18
NETWORKS = ("default", "front", "back")
NODES = ("h1", "h2", "h3")
# Several services may have one of them.
ALIASES = ("backend", "store.lan")
# Only the host of `up` has this directory.
HOST_PATH = "/srv/media"
# Each mount is below /mnt. A container adds a file to the writable ones, and then serves its host name.
SERVE = (
    "for mount in /mnt/*; do touch $$mount/$$SERVICE; done 2>/dev/null; "
    "mkdir -p /page; hostname >/page/index.html; exec httpd -f -h /page"
)
VOLUME_MOUNT = "shared:/mnt/volume"
READ_ONLY_MOUNT = "./settings:/mnt/settings:ro"
WRITABLE_MOUNT = "./state:/mnt/state"
HOST_PATH_MOUNT = f"{HOST_PATH}:/mnt/host-path:ro"
MOUNTS = (VOLUME_MOUNT, READ_ONLY_MOUNT, WRITABLE_MOUNT, HOST_PATH_MOUNT)
# These mounts decide the node, so a constraint could contradict them.
PLACING_MOUNTS = {VOLUME_MOUNT, WRITABLE_MOUNT, HOST_PATH_MOUNT}

Service = dict[str, Any]


@dataclass
class File:
    seed: int
    services: dict[str, Service] = field(default_factory=dict)
    networks: dict[str, Any] = field(default_factory=dict)

    @property
    def name(self) -> str:
        return f"seed{self.seed}"

    def text(self) -> str:
        """YAML, with one line for each attribute."""
        lines = [f"name: {self.name}", "services:"]
        for name, service in self.services.items():
            lines += [f"  {name}:", *(f"    {key}: {json.dumps(value)}" for key, value in service.items())]
        return "\n".join([*lines, f"networks: {json.dumps(self.networks)}", "volumes: {shared: {}}", ""])

    def replicas(self, service: str) -> int:
        return int(self.services[service].get("deploy", {}).get("replicas", 1))

    def neighbours(self, service: Service) -> list[str]:
        """The other services that share a network with it."""
        others = (name for name, other in self.services.items() if other is not service)
        return [name for name in others if self.services[name].get("networks", {}).keys() & service["networks"].keys()]

    def ports(self) -> list[str]:
        """As `port`, or `address:port`."""
        return [port.removesuffix(":80") for service in self.services.values() for port in service.get("ports", [])]

    def names(self) -> list[str]:
        """All that the file gives to services and containers, whoever may resolve them."""
        names = set(self.services)
        for name, service in self.services.items():
            names |= {service[key] for key in ("hostname", "container_name") if key in service}
            names |= {link.partition(":")[2] for link in service.get("links", [])}
            names |= {f"{self.name}-{name}-{number + 1}" for number in range(self.replicas(name))}
            for network, attachment in service.get("networks", {}).items():
                names |= {f"{name}.{self.name}_{network}", *attachment.get("aliases", [])}
        return sorted(names)


def server(name: str) -> Service:
    service: Service = {"image": "busybox", "pull_policy": "never", "stop_signal": "SIGKILL"}
    return service | {"command": ["sh", "-c", SERVE], "environment": {"SERVICE": name}}


def becomes_healthy(service: Service) -> bool:
    return "wget" in service.get("healthcheck", {}).get("test", [])


def health_check(*test: str) -> Service:
    """The first check runs after 5 s. One that fails leaves the container `starting`."""
    return {"test": ["CMD", *test], "interval": "1m", "timeout": "20s", "start_period": "1h"}


def request_to(name: str) -> Service:
    return health_check("wget", "-qO", "/dev/null", f"http://{name}/")


class Generator:
    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.file = File(seed)

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def some(self, choices: Any, probability: float) -> list[str]:
        return [choice for choice in choices if self.chance(probability)]

    def subnet(self, network: str, prefix: int) -> str:
        """Files that run at the same time must not share a subnet, or a port."""
        return f"10.{70 + NETWORKS.index(network)}.{self.file.seed % 256}.0/{prefix}"

    def add_networks(self) -> None:
        for name in NETWORKS[: self.random.randint(1, len(NETWORKS))]:
            network = self.file.networks[name] = {}
            if self.chance(0.25):
                network["internal"] = True
            if self.chance(0.2):
                network["ipam"] = {"config": [{"subnet": self.subnet(name, 24)}]}

    def attachment(self, network: str, is_single: bool) -> Service:
        attachment: Service = {}
        if aliases := self.some(ALIASES, 0.15):
            attachment["aliases"] = aliases
        if is_single and "ipam" in self.file.networks[network] and self.chance(0.5):
            prefix = self.file.networks[network]["ipam"]["config"][0]["subnet"].removesuffix("0/24")
            attachment["ipv4_address"] = f"{prefix}{self.random.choice((64, 130, 254)) - len(self.file.services)}"
        return attachment

    def add_service(self, name: str) -> None:
        replicas = self.random.choice((None, None, None, 1, 2))
        is_single = replicas != 2
        networks = self.some(self.file.networks, 0.5) or [self.random.choice(list(self.file.networks))]
        service = server(name)
        service["networks"] = {network: self.attachment(network, is_single) for network in networks}
        if is_single and self.chance(0.15):
            service["hostname"] = f"host-of-{name}"
        if is_single and self.chance(0.15):
            service["container_name"] = f"{self.file.name}-named-{name}"
        is_on_loopback = False
        if is_single and self.chance(0.4):
            is_on_loopback = replicas is None and self.chance(0.3)
            port = 20000 + self.file.seed % 1000 * 10 + len(self.file.services)
            service["ports"] = [f"127.0.0.1:{port}:80" if is_on_loopback else f"{port}:80"]
        if mounts := self.some(MOUNTS, 0.15):
            service["volumes"] = mounts
        if self.chance(0.25):
            service["healthcheck"] = request_to(self.random.choice((name, "127.0.0.1")))
        elif self.chance(0.15):
            service["healthcheck"] = health_check("false")

        # docker compose ignores all of this but `replicas`.
        deploy: Service = {"replicas": replicas} if replicas else {}
        if not is_on_loopback and not PLACING_MOUNTS & set(mounts) and self.chance(0.6):
            deploy["placement"] = {"constraints": [f"node.hostname == {self.random.choice(NODES)}"]}
        if "ports" not in service and self.chance(0.15):
            deploy["endpoint_mode"] = "dnsrr"
        if deploy:
            service["deploy"] = deploy

        if links := self.some(self.file.neighbours(service), 0.15):
            service["links"] = [f"{other}:linked-{other}" for other in links]
        for other in self.some(self.file.services, 0.25):
            condition = "service_healthy" if becomes_healthy(self.file.services[other]) else "service_started"
            service.setdefault("depends_on", {})[other] = {"condition": condition}
        self.file.services[name] = service

    def add_checks_of_peers(self) -> None:
        """No service waits for these checks, so two may need each other."""
        for service in self.file.services.values():
            if "healthcheck" not in service and (peers := self.file.neighbours(service)) and self.chance(0.25):
                service["healthcheck"] = request_to(self.random.choice(peers))

    def add_sidecar(self) -> None:
        owners = [name for name in self.file.services if self.file.replicas(name) == 1]
        if owners and self.chance(0.15):
            sidecar = {"image": "busybox", "pull_policy": "never", "stop_signal": "SIGKILL", "command": ["sleep", "1d"]}
            self.file.services["sidecar"] = sidecar | {"network_mode": f"service:{self.random.choice(owners)}"}

    def enlarge(self) -> None:
        """Adds plain services to a /24, all on one node or wherever the cluster puts them."""
        self.file.networks["default"]["ipam"] = {"config": [{"subnet": self.subnet("default", 24)}]}
        node = self.random.choice((None, *NODES))
        placed = {"deploy": {"placement": {"constraints": [f"node.hostname == {node}"]}}} if node else {}
        for number in range(len(self.file.services), LARGE_SERVICES):
            self.file.services[f"part{number}"] = server(f"part{number}") | {"networks": {"default": {}}} | placed

    def attachments(self, network: str) -> dict[str, Service]:
        """Those to a network, by service."""
        attached = ((name, service.get("networks", {})) for name, service in self.file.services.items())
        return {name: networks[network] for name, networks in attached if network in networks}

    def shrink(self, network: str) -> None:
        """Gives a network one of the smallest subnets with room for its containers. The Engine fills it from below."""
        attachments = self.attachments(network)
        needed = sum(map(self.file.replicas, attachments)) + 3
        prefix = self.random.choice([bits for bits in (29, 28, 27, 26) if 2 ** (32 - bits) >= needed][:2])
        subnet = ipaddress.ip_network(self.subnet(network, prefix))
        self.file.networks[network]["ipam"] = {"config": [{"subnet": str(subnet)}]}
        if prefix >= 28:
            # Its services share a node, as the manual says, and constraints could contradict that.
            for service in self.file.services.values():
                service.get("deploy", {}).pop("placement", None)
        for index, attachment in enumerate(one for one in attachments.values() if "ipv4_address" in one):
            attachment["ipv4_address"] = str(subnet[-2 - index])

    def add_ipv6(self, network: str) -> None:
        definition = self.file.networks[network]
        definition["enable_ipv6"] = True
        if self.chance(0.5):
            start = f"fd00:{70 + NETWORKS.index(network)}:{self.file.seed:x}::"
            definition.setdefault("ipam", {"config": []})["config"].append({"subnet": f"{start}/64"})
            for index, (name, attachment) in enumerate(self.attachments(network).items()):
                if self.file.replicas(name) == 1 and self.chance(0.3):
                    attachment["ipv6_address"] = f"{start}{100 + index}"


def generate(seed: int) -> File:
    generator = Generator(seed)
    generator.add_networks()
    for name in SERVICES[: generator.random.randint(2, len(SERVICES))]:
        generator.add_service(name)
    generator.add_checks_of_peers()
    generator.add_sidecar()
    if generator.chance(0.05):
        generator.enlarge()
    for network in generator.some(generator.file.networks, 0.2):
        generator.shrink(network)
    for network in generator.some(generator.file.networks, 0.2):
        generator.add_ipv6(network)
    return generator.file
