"""Packs programs of this Debian machine into images named local/NAME, so that no registry is needed.

Writes an archive for `docker load` to target/apps for each name, and prints its path.
"""

import argparse
import hashlib
import io
import json
import os
import re
import sys
import tarfile
from collections.abc import Iterable
from dataclasses import dataclass, field
from pathlib import Path

from tests.lab import Failure, expect, run
from tests.lab.checks import complete

HERE = Path(__file__).resolve().parent
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", HERE.parents[1] / "target")).resolve()
CACHE = TARGET / "apps"
PEERS = TARGET / "peers/bin"
APP_ID = 1000
USERS = {"root": 0, "app": APP_ID, "nobody": 65534}
USERS |= {"dovecot": 101, "dovenull": 102, "opensmtpd": 103, "opensmtpq": 104}


@dataclass(frozen=True)
class Image:
    # Patterns of this machine's files. They keep their paths.
    files: list[str]
    command: list[str]
    # Patterns of files for /usr/local/bin, by their names there.
    programs: dict[str, str] = field(default_factory=dict)
    # Directories of the user `app`. A new volume gets the owner of its directory in the image.
    data: list[str] = field(default_factory=list)
    directories: list[str] = field(default_factory=list)
    user: str = "app"
    stop_signal: str = "SIGTERM"


IMAGES = {
    "dnsmasq": Image(["/usr/sbin/dnsmasq"], ["dnsmasq", "--keep-in-foreground"], user="root"),
    "dovecot": Image(
        [f"/usr/lib/dovecot/{pattern}" for pattern in ("[!lm]*", "lmtp", "log", "modules/libssl*")]
        + ["/usr/sbin/dovecot", "/usr/bin/doveconf"],
        ["dovecot", "-F"],
        data=["/var/mail"],
        user="root",
    ),
    "etcd": Image(["/usr/bin/etcd", "/usr/bin/etcdctl"], ["etcd"], data=["/var/lib/etcd"]),
    "gitea": Image(
        ["/usr/bin/git", "/usr/bin/git-*-pack", "/usr/share/git-core/templates/description"],
        ["start-gitea"],
        programs={"gitea": f"{PEERS}/gitea", "start-gitea": f"{HERE}/start/gitea"},
        data=["/var/lib/gitea"],
    ),
    "mariadb": Image(
        [f"/usr/bin/{name}" for name in ("mariadb-admin", "mariadb-install-db", "my_print_defaults")]
        + ["/usr/sbin/mariadbd", "/usr/share/mysql/*.sql", "/usr/share/mysql/english/*"],
        ["start-mariadb"],
        programs={"start-mariadb": f"{HERE}/start/mariadb"},
        data=["/var/lib/mysql", "/run/mysqld"],
    ),
    "mosquitto": Image(
        ["/usr/sbin/mosquitto", "/usr/bin/mosquitto_[ps]ub"],
        ["mosquitto", "-c", "/etc/mosquitto.conf"],
        data=["/var/lib/mosquitto"],
    ),
    "nginx": Image(
        ["/usr/sbin/nginx", "/etc/nginx/fastcgi_params", "/etc/nginx/mime.types"],
        ["nginx", "-e", "stderr", "-g", "daemon off; pid /tmp/nginx.pid;"],
        data=["/var/lib/nginx", "/var/log/nginx", "/var/www/uploads"],
    ),
    "node-exporter": Image(["/usr/bin/prometheus-node-exporter"], ["prometheus-node-exporter"]),
    "opensmtpd": Image(
        ["/usr/sbin/smtpd", "/usr/sbin/smtpctl"],
        ["smtpd", "-d"],
        directories=["/var/lib/opensmtpd/empty", "/var/spool"],
        user="root",
    ),
    "openvpn": Image(["/usr/sbin/openvpn"], ["openvpn"], user="root"),
    "php": Image(
        ["/usr/lib/php/*/mysqli.so", "/usr/lib/php/*/mysqlnd.so", "/usr/share/zoneinfo/UTC"],
        ["php-fpm", "-F", "-y", "/etc/php-fpm.conf", "-d", "extension=mysqlnd", "-d", "extension=mysqli"],
        programs={"php-fpm": "/usr/sbin/php-fpm*"},
        data=["/var/www/uploads"],
    ),
    "postgres": Image(
        [f"/usr/lib/postgresql/*/bin/{name}" for name in ("postgres", "initdb")]
        + [f"/usr/lib/postgresql/*/lib/{name}.so" for name in ("plpgsql", "dict_snowball")]
        + ["/usr/share/postgresql/*/*.*", "/usr/share/postgresql/*/extension/plpgsql*"]
        + ["/usr/share/postgresql/*/timezonesets/*", "/usr/share/postgresql/*/tsearch_data/*"]
        + ["/usr/share/zoneinfo/UTC"],
        ["start-postgres"],
        programs={"pg_isready": "/usr/lib/postgresql/*/bin/pg_isready", "start-postgres": f"{HERE}/start/postgres"},
        data=["/var/lib/postgresql", "/run/postgresql"],
        # After SIGTERM, PostgreSQL would wait until its clients disconnect.
        stop_signal="SIGINT",
    ),
    "prometheus": Image(["/usr/bin/prometheus"], ["prometheus"], data=["/var/lib/prometheus"]),
}


def matches(pattern: str) -> list[Path]:
    found = sorted(Path("/").glob(pattern.removeprefix("/")))
    expect(found, f"there is no {pattern}: run `scripts/prerequisites apps` and `scripts/peers gitea`")
    return found


def libraries_of(files: Iterable[Path]) -> list[Path]:
    binaries = [path for path in files if path.suffix == ".so" or os.access(path, os.X_OK)]
    # Fails for scripts and static programs, but lists the others.
    listed = complete(["ldd", *binaries], code=None).stdout
    return [Path(path) for path in re.findall(r"(/\S+) \(0x", listed)]


def sources(image: Image) -> dict[Path, Path]:
    """This machine's file for each path in the image."""
    programs = {Path("/usr/local/bin", name): matches(pattern)[-1] for name, pattern in image.programs.items()}
    files = [path for pattern in ["/bin/busybox", *image.files] for path in matches(pattern)]
    files += libraries_of([*files, *programs.values()])
    return {path.parent.resolve() / path.name: path for path in files} | programs


def add(tar: tarfile.TarFile, path: object, content: bytes = b"", **attributes: object) -> None:
    entry = tarfile.TarInfo(str(path).removeprefix("/"))
    entry.size = len(content)
    for name, value in attributes.items():
        setattr(entry, name, value)
    tar.addfile(entry, io.BytesIO(content))


def root_file_system(image: Image, files: dict[Path, Path]) -> bytes:
    links = {Path("/", name): f"usr/{name}" for name in ("bin", "sbin", "lib", "lib64")}
    links[Path("/var/run")] = "../run"
    links |= {Path("/usr/bin", applet): "busybox" for applet in run(["/bin/busybox", "--list"]).split()}
    directories = {Path(path) for path in ("/etc", "/run", "/tmp", *image.data, *image.directories)}
    directories |= {parent for path in (*directories, *files, *links) for parent in path.parents[:-1]}

    layer = io.BytesIO()
    with tarfile.open(fileobj=layer, mode="w") as tar:
        for path in sorted(directories):
            owner = APP_ID if str(path) in image.data else 0
            mode = 0o1777 if path == Path("/tmp") else 0o755
            add(tar, path, type=tarfile.DIRTYPE, mode=mode, uid=owner, gid=owner)
        for path in sorted(links.keys() - files.keys()):
            add(tar, path, type=tarfile.SYMTYPE, linkname=links[path])
        for path, source in sorted(files.items()):
            add(tar, path, source.read_bytes(), mode=0o755 if os.access(source, os.X_OK) else 0o644)
        add(tar, "/etc/passwd", "".join(f"{name}:x:{n}:{n}::/tmp:/bin/sh\n" for name, n in USERS.items()).encode())
        add(tar, "/etc/group", "".join(f"{name}:x:{n}:\n" for name, n in USERS.items()).encode())
        add(tar, "/etc/nsswitch.conf", b"hosts: files dns\n")
    return layer.getvalue()


def pack(name: str, files: dict[Path, Path], path: Path) -> None:
    image = IMAGES[name]
    layer = root_file_system(image, files)
    settings = {
        "architecture": run(["dpkg", "--print-architecture"]).strip(),
        "os": "linux",
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}"]},
        "config": {
            "Cmd": image.command,
            "Env": ["PATH=/usr/local/bin:/usr/sbin:/usr/bin"],
            "User": image.user,
            "StopSignal": image.stop_signal,
        },
    }
    manifest = [{"Config": "config.json", "RepoTags": [f"local/{name}:latest"], "Layers": ["layer.tar"]}]
    with tarfile.open(path, "w") as tar:
        add(tar, "layer.tar", layer)
        add(tar, "config.json", json.dumps(settings).encode())
        add(tar, "manifest.json", json.dumps(manifest).encode())


def archive(name: str) -> Path:
    """Packs the image, unless its files and this module are unchanged since the last time."""
    files = sources(IMAGES[name])
    stamps = [(path, source.stat().st_size, source.stat().st_mtime) for path, source in sorted(files.items())]
    version = hashlib.sha256(repr(stamps).encode() + Path(__file__).read_bytes()).hexdigest()[:12]
    path = CACHE / f"{name}.{version}.tar"
    if not path.exists():
        CACHE.mkdir(parents=True, exist_ok=True)
        for outdated in CACHE.glob(f"{name}.*"):
            outdated.unlink()
        partial = path.with_suffix(".partial")
        pack(name, files, partial)
        partial.rename(path)
    return path


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="+", choices=IMAGES, metavar="NAME", help=", ".join(IMAGES))
    try:
        print(*map(archive, parser.parse_args().names), sep="\n")
    except Failure as failure:
        sys.exit(str(failure))
