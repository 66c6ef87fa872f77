"""The shop follows a repository. After each step the checks of tests/shop/steps.py apply."""

import hashlib
import hmac
import json
import os
import time
from typing import Any

from tests.delivery.forge import forge_of, printed
from tests.lab import LabHost, eventually, expect, run
from tests.lab.repository import Repository
from tests.shop.shop import NO_DATABASE, Shop
from tests.shop.steps import NIGHTLY, NOT_DURING_THE_TEST, Step

PUSH_STEPS: list[Step] = []
SLOW_BUILD = "COPY web/ /app/\nRUN sleep 20\n"
SITE: dict[str, Any] = {
    "services": {
        "site": {
            "image": "shop/web",
            "pull_policy": "never",
            "init": True,
            "user": "root",
            "command": "httpd -f -p 8000 -h /www",
            "volumes": ["./www:/www:ro", "data:/data"],
            "x-wharfie": {"ingress": {"host": "site.lan", "port": 8000}},
        }
    },
    "volumes": {"data": {}},
}


def step(function: Step) -> Step:
    PUSH_STEPS.append(function)
    return function


def followed(host: LabHost, name: str = "shop") -> dict[str, Any]:
    found = [stack for stack in host.listing("git", "ls") if stack["name"] == name]
    expect(found, f"{host.name} does not list {name}")
    return found[0]


def wait_for(host: LabHost, commit: str, state: str, name: str = "shop") -> dict[str, Any]:
    def check() -> dict[str, Any]:
        stack = followed(host, name)
        expect(
            (stack["last"] or {}).get("id") == commit and stack["state"] == state, f"{commit} is not {state}: {stack}"
        )
        return stack

    def progress() -> str:
        """The output of the commit's deployment, while that runs."""
        if (followed(host, name)["running"] or {}).get("id") != commit:
            return ""
        return host.wharfie("git", "logs", name, "--no-follow")

    return eventually(check, progress=progress)


def push(shop: Shop, version: str) -> str:
    """Pushes all changes, with a new version of the application."""
    source = (shop.lab.project / "web/app.py").read_text()
    (old,) = (line for line in source.splitlines() if line.startswith("VERSION = "))
    shop.edit("web/app.py", old, f'VERSION = "{version}"')
    repository = Repository(shop.lab, shop.lab.project)
    commit = repository.commit(f"Version {version}")
    repository.git("push", "--quiet", "origin")
    return commit


def deployed_commits(host: LabHost) -> list[str]:
    """The commits that have changed the containers of `web`, the oldest first."""
    versions = sorted(json.loads(host.wharfie("history", "--format", "json")), key=lambda version: version["time"])
    changed = (version for version in versions if any(change.startswith("web") for change in version["changes"]))
    return [version["commit"]["id"] for version in changed if version.get("commit")]


def building_host(shop: Shop, commit: str) -> LabHost:
    """Waits until a commit is in the slow step of its build, and returns the node that deploys it."""
    host = shop.lab.hosts[wait_for(shop.hosts()[0], commit, "deploying")["node"]]

    def check() -> None:
        log = shop.hosts(but=host)[0].wharfie("git", "logs", "shop", "--no-follow")
        expect("RUN sleep 20" in log, f"the output so far is:\n{log}")

    eventually(check)
    return host


@step
def follow(shop: Shop) -> None:
    """With a token, and webhooks to all nodes. No poll is due while the test runs."""
    forge, h1 = forge_of(shop.lab), shop.lab.hosts["h1"]
    shop.edit("compose.yaml", NIGHTLY, NOT_DURING_THE_TEST)
    shop.edit("compose.yaml", "name: shop\n", f"name: shop\nx-wharfie: {{notify: '{forge.receiver}'}}\n")
    forge.create("shop", shop.lab.project)
    push(shop, "1")
    h1.wharfie("node", "label", "h3", "dumps=true")
    h1.wharfie("notify", "add", "ops", shop.inbox.url)
    h1.wharfie("secret", "create", "shop/db_password", "--random", "32")
    add = ("git", "add", "shop", forge.url("shop"), "--webhook", "--every", "24h")
    expect("--token-file" in h1.wharfie(*add, code=1), "without a token, the error names no way out")
    added = h1.wharfie(*add, "--token-file", str(forge.token_file), "--forge", "gitea")
    for host in shop.hosts():
        forge.add_webhook("shop", host, printed(added, "Webhook secret"))
    shop.traffic.root_certificate.write_text(h1.wharfie("ingress", "ca"))
    for host in shop.hosts():
        shop.traffic.start(host)


@step
def good_push(shop: Shop) -> None:
    """Its orders fail unless the migration has run first."""
    (shop.lab.project / "web/migrations/002-channel.sql").write_text("ALTER TABLE orders ADD channel text;\n")
    shop.edit("web/app.py", "cents) VALUES (%s, %s, %s)", "cents, channel) VALUES (%s, %s, %s, 'web')")
    with shop.untouched("db", "cache"):
        wait_for(shop.hosts()[0], commit := push(shop, "2"), "deployed")
    status = forge_of(shop.lab).wait_for_status("shop", commit, "shop", "success")
    expect(status["target_url"] == "https://shop.lan/", f"the status is {status}")
    shop.version = "2"


@step
def bad_commits(shop: Shop) -> None:
    """One crashes and one does not build. Neither is tried again, and each is notified once."""
    forge, host = forge_of(shop.lab), shop.hosts()[1]
    for file, good, bad, cause in (
        ("web/app.py", "import redis\n", "import reddis\n", "No module named 'reddis'"),
        ("Dockerfile", "WORKDIR /app\n", "RUN echo no way && false\n", "no way"),
    ):
        shop.edit(file, good, bad)
        with shop.untouched("db", "cache"):
            commit = push(shop, "bad")
            failed = wait_for(host, commit, "failed")
            shop.wait_until_reported(commit[:8], "has failed")
            forge.wait_for_status("shop", commit, "shop", "failure")
            expect(cause in (log := host.wharfie("git", "logs", "shop")), f"the log lacks the cause:\n{log}")
            host.wharfie("git", "sync", "shop", code=1)
            expect(followed(host)["since"] == failed["since"], "the commit was tried again")
            eventually(lambda commit=commit: expect(forge.notified("deploy-failed", commit[:8]), "no notification"))
        versions = {request.order["version"] for request in shop.traffic.next_requests(6) if request.order}
        expect(versions == {shop.version}, f"the shop answers with version {versions}")
        shop.edit(file, bad, good)
    wait_for(host, push(shop, "3"), "deployed")
    shop.acknowledge("rolled-back")
    expect(forge.notified("deploy-failed", "shop") == 2, f"the notifications are {forge.notices.read_text()}")
    shop.version = "3"


@step
def poller_killed_in_a_build(shop: Shop) -> None:
    """Its agent stays away until another node has taken over."""
    shop.edit("Dockerfile", "COPY web/ /app/\n", SLOW_BUILD)
    commit = push(shop, "4")
    victim = building_host(shop, commit)
    other = shop.hosts(but=victim)[0]
    shop.traffic.stop(victim)
    with shop.untouched("db", "cache"):
        with shop.outage("the cluster's names do not resolve on a host without its agent", answer=NO_DATABASE):
            victim.kill_agent()
            eventually(lambda: expect(followed(other)["node"] != victim.name, "no other node has taken over"))
            victim.start_agent()
        wait_for(victim, commit, "deployed")
    shop.traffic.start(victim)
    commits = deployed_commits(other)
    expect(commits.count(commit) == 1, f"{commit} is not once in {commits}")
    shop.edit("Dockerfile", SLOW_BUILD, "COPY web/ /app/\n")
    shop.version = "4"


@step
def force_push(shop: Shop) -> None:
    """The branch goes back to a commit that was deployed before."""
    host, repository = shop.hosts()[0], Repository(shop.lab, shop.lab.project)
    earlier = push(shop, "5")
    wait_for(host, earlier, "deployed")
    wait_for(host, push(shop, "withdrawn"), "deployed")
    repository.git("reset", "--quiet", "--hard", earlier)
    repository.git("push", "--quiet", "--force", "origin")
    wait_for(host, earlier, "deployed")
    shop.version = "5"


@step
def partition(shop: Shop) -> None:
    """The node that builds a commit loses the others, but not Gitea. They deploy a later one, which must stay."""
    shop.edit("Dockerfile", "COPY web/ /app/\n", SLOW_BUILD)
    older = push(shop, "older")
    cut = building_host(shop, older)
    others = shop.hosts(but=cut)
    addresses = ", ".join(host.address for host in others)
    rules = (
        f"table ip cut {{ chain input {{ type filter hook input priority -300; ip saddr {{ {addresses} }} drop; }}; }}"
    )
    shop.edit("Dockerfile", SLOW_BUILD, "COPY web/ /app/\n")
    with shop.outage("the database is on one side of the partition"):
        cut.run("nft", "-f", "-", stdin=rules)
        shop.wait_until_reported(f"node {cut.name} ", but=cut)
        newer = push(shop, "6")
        eventually(lambda: expect(followed(others[0])["last"]["id"] == newer, "the others do not take over"))
        cut.run("nft", "delete", "table", "ip", "cut")
        for host in shop.hosts():
            wait_for(host, newer, "deployed")
    commits = deployed_commits(cut)
    expect(commits[-1] == newer and commits.count(newer) == 1, f"the history does not end with {newer}: {commits}")
    shop.version = "6"


@step
def undo_holds(shop: Shop) -> None:
    h1, h2, _ = shop.hosts()
    commit = push(shop, "7")
    wait_for(h1, commit, "deployed")
    h2.wharfie("undo")
    expect("stays as it is" in h1.wharfie("git", "sync", "shop"), "a poll has deployed the undone commit")
    versions = {request.order["version"] for request in shop.traffic.next_requests(6) if request.order}
    expect(versions == {shop.version}, f"the shop answers with version {versions}")
    h1.wharfie("git", "resume", "shop")
    wait_for(h1, commit, "deployed")
    shop.version = "7"


@step
def bad_webhooks(shop: Shop) -> None:
    forge, host = forge_of(shop.lab), shop.hosts()[0]
    add = ("git", "add", "shop", forge.url("shop"), "--webhook", "--every", "24h")
    secret = printed(host.wharfie(*add), "Webhook secret")
    body = shop.lab.directory / "body"

    def send(size: int, *headers: str, name: str = "shop") -> str:
        body.write_bytes(bytes(size))
        options = [option for header in headers for option in ("-H", header)]
        url = f"http://{host.address}:7701/v1/git/{name}/webhook"
        curl = ("curl", "-s", "--noproxy", "*", "-w", "%{http_code}", "--data-binary", f"@{body}", *options, url)
        return run(shop.lab.command("exec", "c1", "--", *curl), code=None)

    signed = "X-Hub-Signature-256: sha256=" + hmac.new(secret.encode(), bytes(10), hashlib.sha256).hexdigest()
    with shop.untouched():
        for answer, status, words in (
            (send(10, signed), "202", ""),
            (send(10, f"X-Gitlab-Token: {secret}"), "202", ""),
            (send(11, signed), "401", "no valid signature"),
            (send(10, signed, name="other"), "401", "no valid signature"),
            (send(10, "X-Gitea-Signature: zz"), "401", "no valid signature"),
            (send(10), "401", "no valid signature"),
            (send(30 << 20, signed), "413", "at most 25 MiB"),
            (send(30 << 20, signed, "Transfer-Encoding: chunked"), "413", "at most 25 MiB"),
        ):
            expect(answer.endswith(status) and words in answer, f"not {status} with {words!r}: {answer}")


def wait_for_page(host: LabHost, name: str, expected: str) -> None:
    def check() -> None:
        page = host.run("curl", "-s", "--noproxy", "*", "-H", f"Host: {name}", f"http://{host.address}/")
        expect(page == expected, f"{name} answers {page!r}")

    eventually(check)


@step
def revert(shop: Shop) -> None:
    """A commit takes a site down, and its rollout would wait for an hour. Gitea sends its webhooks as forms."""
    shop.has_fault = True
    forge, (h1, h2, _) = forge_of(shop.lab), shop.hosts()
    blog = forge.create("blog", shop.lab.directory / "blog")
    (blog.directory / "www").mkdir()
    check = {"test": "wget -qO- 127.0.0.1:8000", "interval": "1s", "start_period": "1h"}
    compose = json.dumps(SITE | {"services": {"site": SITE["services"]["site"] | {"healthcheck": check}}})
    blog.commit("Good", {"compose.yaml": compose, "www/index.html": "good"})
    blog.git("push", "--quiet", "origin")
    options = ("--webhook", "--every", "24h", "--token-file", str(forge.token_file), "--forge", "gitea")
    added = h1.wharfie("git", "add", "blog", forge.url("blog"), *options)
    forge.add_webhook("blog", h2, printed(added, "Webhook secret"), "form")
    wait_for_page(h2, "site.lan", "good")
    bad = blog.commit("Bad: 100% of it + more", {"compose.yaml": compose.replace("-p 8000", "-p 8001")})
    blog.git("push", "--quiet", "origin")
    eventually(lambda: expect("8001" in h1.wharfie("-p", "blog", "top", code=None), "the bad version does not run"))
    forge.wait_for_status("blog", bad, "blog", "pending")
    expect(bad[:8] in h2.wharfie("status", code=None), "`status` does not show the deployment")
    blog.git("revert", "--no-edit", "HEAD")
    began = time.monotonic()
    blog.git("push", "--quiet", "origin")
    wait_for_page(h2, "site.lan", "good")
    print(f"  from the push of the revert to the good page: {time.monotonic() - began:.1f} s")
    wait_for(h1, blog.git("rev-parse", "HEAD"), "deployed", "blog")
    forge.wait_for_status("blog", bad, "blog", "error")
    h1.wharfie("git", "rm", "blog")
    h1.wharfie("-p", "blog", "down", "--volumes", "--timeout", "0")


@step
def previews_and_limits(shop: Shop) -> None:
    """A second repository, by SSH with a deploy key."""
    shop.has_fault = True
    forge, (h1, h2, _) = forge_of(shop.lab), shop.hosts()
    site = forge.create("site", shop.lab.directory / "site")
    (site.directory / "www").mkdir()
    site.commit("First", {"compose.yaml": json.dumps(SITE), "www/index.html": "main"})
    site.git("push", "--quiet", "origin")
    url = f"ssh://git@{forge.address}:2222/ann/site.git"
    for branch in ("--upload-pack=touch x", "a;b", "$(id)"):
        expect("is refused" in h1.wharfie("git", "add", "site", url, "--branch", branch, code=2), f"{branch} passes")
    added = h1.wharfie("git", "add", "site", url, "--previews", "feature/*", "--preview-limit", "1", "--max-size", "5m")
    forge.post("repos/ann/site/keys", title="wharfie", key=printed(added, "Deploy key"), read_only=True)
    page = forge.url("site").removesuffix(".git")
    h2.wharfie(
        "git", "set", "site", "--forge", "gitea", "--forge-url", page, "--forge-token-file", str(forge.token_file)
    )
    h2.wharfie("git", "sync", "site")
    wait_for_page(h2, "site.lan", "main")
    h1.wharfie("-p", "site", "exec", "-T", "site", "touch", "/data/of-main")

    site.git("switch", "--quiet", "--create", "feature/a")
    commit = site.commit("Preview", {"www/index.html": "preview"})
    site.git("push", "--quiet", "origin", "HEAD", "HEAD:refs/heads/feature/b", "HEAD:refs/heads/feature/$(id);x")
    h2.wharfie("git", "sync", "site")
    (name,) = (stack["name"] for stack in h2.listing("git", "ls") if stack["branch"] == "feature/a")
    (preview_host,) = wait_for(h2, commit, "deployed", name)["hosts"]
    wait_for_page(h2, preview_host, "preview")
    status = forge.wait_for_status("site", commit, name, "success")
    expect(status["target_url"] == f"http://{preview_host}/", f"the status is {status}")
    wait_for_page(h2, "site.lan", "main")
    expect(not h1.wharfie("-p", name, "exec", "-T", "site", "ls", "/data"), "the preview has the main stack's data")
    notes = " ".join(followed(h2, "site")["notes"])
    expect("the limit is 1" in notes and "is refused" in notes, f"the notes are {notes}")
    site.git("push", "--quiet", "origin", "--delete", "feature/a", "feature/b", "feature/$(id);x")
    h2.wharfie("git", "sync", "site")
    eventually(lambda: expect(len(shop.containers("site")) == 1, "the preview still runs"))

    site.git("switch", "--quiet", "main")
    with shop.untouched():
        # One is large as a pack, and the other one only when it is checked out.
        for content in (os.urandom(20 << 20), bytes(200 << 20)):
            (site.directory / "huge").write_bytes(content)
            site.commit("Huge")
            site.git("push", "--quiet", "origin")
            error = h1.wharfie("git", "sync", "site", code=1)
            expect("more than 5" in error and "--max-size" in error, f"the error is {error}")
    expect("of-main" in h1.wharfie("-p", "site", "exec", "-T", "site", "ls", "/data"), "the main stack has lost data")
    h1.wharfie("git", "rm", "site")
    h1.wharfie("-p", "site", "down", "--volumes", "--timeout", "0")
