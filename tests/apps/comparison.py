"""Runs generated files in a cluster of three, and under docker compose on a fourth host."""

import os
from collections.abc import Callable
from pathlib import Path

from tests.apps import differences
from tests.apps.generator import HOST_PATH, NODES, File, becomes_healthy, generate
from tests.apps.network import resolver
from tests.apps.observation import BY_NAME, Observation, Question, observe
from tests.apps.project import Project
from tests.apps.ways import in_parallel
from tests.lab import Failure, Lab, eventually, expect
from tests.lab.repository import serve

SETTLE_TIMEOUT_SECONDS = 60
SHOWN_DIFFERENCES = 12


def add_file(path: Path, text: str = "") -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


def start(file: File, project: Project) -> None:
    add_file(project.directory / "compose.yaml", file.text())
    add_file(project.directory / "settings/from-project")
    add_file(project.directory / "state/from-project")
    project.command("up", "-d")


def wait_until_healthy(file: File, project: Project) -> None:
    def check() -> None:
        waiting = [one for one in project.containers() if becomes_healthy(file.services[one.service])]
        expect(all(container.healthy for container in waiting), f"{file.name} runs {waiting}")

    eventually(check, pause=1)


def observe_oracle(file: File, project: Project) -> Observation:
    """Each server must reach itself. Otherwise two files that do not work would pass as equal."""
    seen = observe(file, project)
    for task in seen.hosts:
        service = task.partition("/")[0]
        reached = seen.answers[Question(task, BY_NAME, service)]
        is_server = "networks" in file.services[service]
        expect(not is_server or reached == service, f"under docker compose, {task} reaches {reached} by its own name")
    return seen


def compare(file: File, compose: Project, wharfie: Project) -> int:
    """Returns the number of answers that were compared."""
    in_parallel(lambda project: start(file, project), (compose, wharfie))
    for project in (compose, wharfie):
        wait_until_healthy(file, project)

    def check() -> int:
        expected = observe_oracle(file, compose)
        got = observe(file, wharfie)
        found = differences.unintended(file, expected, got)
        places = ", ".join(f"{task} on {host}" for task, host in sorted(got.hosts.items()))
        lines = [f"{len(found)} differences, with {places}:", *map(str, found[:SHOWN_DIFFERENCES])]
        expect(not found, "\n  ".join(lines))
        return len(expected.answers)

    return eventually(check, SETTLE_TIMEOUT_SECONDS, pause=15)


def compare_in(lab: Lab, seeds: range, hold: Callable[[Lab], None]) -> None:
    *nodes, oracle = lab.hosts.values()
    for node in nodes:
        node.start_agent()
    for node in nodes[1:]:
        node.wharfie("join", nodes[0].wharfie("token").strip())
    for host in (nodes[0], oracle):
        add_file(host.srv / Path(HOST_PATH).relative_to("/srv") / "from-host")
    add_file(lab.directory / "outside/index.html", "the outside\n")
    serve(lab, "c1", 80, "busybox", "httpd", "-f", "-h", str(lab.directory / "outside"))
    counts: list[int] = []
    failed: list[int] = []

    def run_one(seed: int) -> None:
        file = generate(seed)
        projects = Project(file.name, [oracle], uses_wharfie=False), Project(file.name, nodes, uses_wharfie=True)
        try:
            counts.append(compare(file, *projects))
        except Failure as failure:
            print(f"seed {seed}: failed: {failure}\n{file.text()}")
            failed.append(seed)
            hold(lab)
        try:
            in_parallel(lambda project: project.command("down", "--volumes"), projects)
        except Failure as failure:
            print(f"seed {seed}: failed: {failure}")
            failed.append(seed)

    in_parallel(run_one, seeds)
    print(f"{len(counts)} of {len(seeds)} files have no unintended difference, in {sum(counts)} answers")
    for node in nodes:
        expect("panicked" not in node.log.read_text(), f"the agent of {node.name} has panicked")
    expect(not failed, f"seeds {', '.join(map(str, sorted(set(failed))))}")


def compare_files(seeds: range, engines: list[str], hold: Callable[[Lab], None]) -> None:
    differences.check_manual()
    # As in `make test`: most of the time goes into starting containers, and these settings make that cheaper.
    os.environ |= {"GOMAXPROCS": "1", "WHARFIE_LAB_NO_SECCOMP": "1"}
    lab = Lab()
    try:
        lab.project.mkdir()
        lab.create(engines, len(NODES) + 1)
        with resolver(lab):
            compare_in(lab, seeds, hold)
    finally:
        lab.remove()
