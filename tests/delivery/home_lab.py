"""A repository with 30 folders, written as home labs write them. The real sops and age encrypt its secrets."""

import json
import os
import shutil
from pathlib import Path
from typing import Any

from tests.delivery.forge import forge_of
from tests.lab import LabHost, expect, run
from tests.shop.shop import Shop

FOLDERS = 30
SERVICE = {"image": "busybox", "init": True, "command": "sleep 100000", "restart": "unless-stopped"}
PRINT_VARIABLE = "echo $VALUE"


class HomeLab:
    def __init__(self, shop: Shop) -> None:
        self.forge, self.directory = forge_of(shop.lab), shop.lab.directory
        self.repository = self.forge.create("home", self.directory / "home")
        self.sops, self.key = Path(os.environ["WHARFIE_SOPS"]), self.directory / "age.txt"
        run([str(self.sops.with_name("age-keygen")), "-o", str(self.key)])
        self.recipient = self.key.read_text().partition("public key: ")[2].split()[0]
        # The files that git ignores.
        self.ignored = self.directory / "ignored"
        # The command that prints the name of each stack, if it has its files.
        self.checks: dict[str, str] = {}
        self.with_host_paths: list[str] = []

    def write(self, path: str, text: str, top: Path | None = None) -> None:
        file = (top or self.repository.directory) / path
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)

    def encrypt(self, path: str, text: str, kind: str) -> None:
        options = ("--encrypt", "--age", self.recipient, "--input-type", kind, "--output-type", kind, "/dev/stdin")
        self.write(path, run([str(self.sops), *options], stdin=text))

    def add_folder(self, number: int) -> None:
        name, check = f"app{number}", PRINT_VARIABLE
        own: dict[str, Any] = {"volumes": ["./data:/data"], "networks": ["default", "proxy"]}
        top: dict[str, Any] = {"networks": {"proxy": {"external": True}}}
        match number % 10:
            case 0:
                self.write(f"{name}/.env", f"VALUE={name}\r\n", self.ignored)
                own["env_file"] = ".env"
            case 1:
                self.write(f"{name}/.env", f"NAME='{name}'\n", self.ignored)
                own["environment"] = ["VALUE=${NAME}"]
            case 2:
                self.encrypt(f"{name}/secrets.sops.env", f"VALUE={name}\n", "dotenv")
                own["env_file"] = "secrets.sops.env"
            case 3:
                self.encrypt(f"{name}/.env.enc", f"NAME={name}\n", "dotenv")
                own["environment"] = {"VALUE": "${NAME:?}"}
            case 4:
                self.encrypt(f"{name}/password.txt", name, "binary")
                own["secrets"], top["secrets"] = ["password"], {"password": {"file": "./password.txt"}}
                check = "cat /run/secrets/password"
            case 5:
                self.encrypt(f"{name}/config/app.yaml", f"name: {name}\n", "yaml")
                own["volumes"].append("./config:/config")
                check = "touch /config/cache && cut -c7- /config/app.yaml"
            case 6:
                self.write(f"media/{name}/title", name, self.directory)
                own["volumes"] += [f"{self.directory}/media/{name}:/media", "/etc/passwd:/etc/passwd:ro"]
                check = "cat /media/title"
                self.with_host_paths.append(name)
            case 7:
                self.write(f"{name}/Caddyfile", name)
                own["volumes"].append("./Caddyfile:/etc/Caddyfile")
                check = "cat /etc/Caddyfile"
            case 8:
                self.write(f"{name}/Dockerfile", f"FROM busybox\nENV VALUE={name}\n")
                own |= {"build": ".", "image": f"home/{name}"}
            case _:
                self.write(f"shared/{name}.env", f"VALUE={name}\n")
                own |= {"env_file": f"../shared/{name}.env", "container_name": name}
        if number == FOLDERS - 1:
            # Its stack is the last to be deployed.
            name, top = "traefik", {"networks": {"proxy": {"name": "proxy"}}}
            own["environment"] = {"VALUE": name}
        self.write(f"{name}/docker-compose.yml", json.dumps({"services": {"app": SERVICE | own}, **top}))
        self.checks[name] = check

    def push(self, subject: str) -> str:
        commit = self.repository.commit(subject)
        self.repository.git("push", "--quiet", "origin")
        return commit

    def wharfie(self, host: LabHost, *arguments: str, code: int = 0) -> str:
        return run(host.wharfie_command(*arguments), code=code, cwd=self.ignored)


def shell(host: LabHost, stack: str, command: str) -> str:
    return host.wharfie("-p", stack, "exec", "-T", "app", "sh", "-c", command).strip()


def home_lab(shop: Shop) -> None:
    shop.has_fault = True
    home, (h1, h2, h3) = HomeLab(shop), shop.hosts()
    for number in range(FOLDERS):
        home.add_folder(number)
    home.write(".gitignore", ".env\ndata/\n")
    first = home.push("First")
    files = [str(file.relative_to(home.ignored)) for file in home.ignored.glob("*/.env")]
    access = ("--token-file", str(home.forge.token_file), "--forge", "gitea", "--allow-host-access")
    add = ("git", "add", "home", home.forge.url("home"), "--folders", "--sops-key-file", str(home.key), *access)
    output = home.wharfie(h2, *add, "--supply", *files)
    expect(f"{FOLDERS} of {FOLDERS} stacks" in output, f"`git add` says:\n{output}")
    for name, check in home.checks.items():
        printed = shell(h1, name, f"echo kept >/data/file && {check}")
        expect(printed == name, f"{name} prints {printed!r}")
    for name in home.with_host_paths:
        expect(h2.run("docker", "ps", "-qf", f"name=^{name}-app"), f"{name} does not run where it was added")
    home.forge.wait_for_status("home", first, "app7", "success")

    before = shop.ids("app")
    home.write("README.md", "Changes no stack")
    home.write("shared/app9.env", "VALUE=changed\n")
    home.encrypt("app5/config/app.yaml", "name: changed\n", "yaml")
    second = home.push("Second")
    expect("app9" in home.wharfie(h3, "-p", "app9", "plan"), "the plan does not replace the container")
    h3.wharfie("git", "sync", "home")
    home.write("app0/.env", "VALUE=changed\n", home.ignored)
    home.wharfie(h1, "git", "set", "home", "--supply", "app0/.env")
    changed = {stack["name"] for stack in h1.listing("git", "ls") if (stack["last"] or {}).get("id") == second}
    expect(changed == {"app0", "app5", "app9"} and len(before - shop.ids("app")) == 3, f"{changed} have changed")
    for name in changed:
        expect(shell(h1, name, f"cat /data/file && {home.checks[name]}") == "kept\nchanged", f"{name} is wrong")
    for name in ("app4", "app7"):
        once = home.wharfie(
            h3, "-p", name, "run", "--rm", "-qT", "app", "sh", "-c", f"cat /data/file; {home.checks[name]}"
        )
        expect(once.split() == ["kept", name], f"`run` prints {once!r}")

    shutil.rmtree(home.repository.directory / "app1")
    home.push("Third")
    with shop.untouched():
        output = h1.wharfie("git", "sync", "home", code=None)
        expect("folder app1 is gone" in output, f"the stack of a removed folder is not named:\n{output}")
    h1.wharfie("git", "rm", "home")
    for name in home.checks:
        h1.wharfie("-p", name, "down", "--volumes", "--timeout", "0")
    expect("app7_dir-data" in h1.wharfie("volume", "ls"), "`down --volumes` has removed ./data")
