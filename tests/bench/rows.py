"""The rows of `rows.txt`, and the commands, routes and pages that need one."""

import json
import re
from dataclasses import dataclass
from functools import cache
from pathlib import Path

KINDS = ("reads", "changes", "follows", "prepares", "untimed")


@cache
def commands() -> set[str]:
    """Without those that only group others."""
    sections = Path("docs/reference/commands.md").read_text().split("\n## ")[2:]
    named = ((section.partition("\n")[0], section) for section in sections)
    return {f"wharfie {name}" for name, text in named if f"wharfie {name} [OPTIONS] <COMMAND>\n" not in text}


@cache
def routes() -> dict[str, re.Pattern[str]]:
    """The pattern of each. A request belongs to the first that matches."""
    paths = json.loads(Path("docs/reference/openapi.json").read_text())["paths"]
    names = [f"{method.upper()} {path}" for path, methods in paths.items() for method in methods]
    names.sort(key=lambda name: name.count("{"))
    return {name: re.compile(re.sub(r"\{\w+\}", "[^/]+", name)) for name in names}


def pages() -> set[str]:
    table = Path("crates/dashboard/src/pages/mod.rs").read_text()
    return {f"page /{name}" for name in re.findall(r'route!\(\s*"([\w-]*)"', table)}


def route_of(request: str) -> str | None:
    return next((name for name, pattern in routes().items() if pattern.fullmatch(request)), None)


@dataclass(frozen=True)
class Row:
    kind: str
    line: str

    @property
    def subject(self) -> str | None:
        """The command, route or page that it times."""
        if found := re.match(r"api (\w+) '?([^ ?']+)", self.line):
            return route_of(f"{found[1]} {found[2]}")
        if found := re.match(r"page '?([^?']+)", self.line):
            return f"page {found[1]}"
        found = re.search(r"wharfie(?: -[pf] \S+)* ([\w-]+)( [\w-]+)?", self.line)
        names = (f"wharfie {found[1]}{found[2]}", f"wharfie {found[1]}") if found else ()
        return next((name for name in names if name in commands()), None)


def read_rows() -> list[Row]:
    lines = Path(__file__).with_name("rows.txt").read_text().splitlines()
    rows = [Row(*line.split(maxsplit=1)) for line in lines if line and not line.startswith("#")]
    for row in rows:
        if row.kind not in KINDS or (row.kind != "prepares" and not row.subject):
            raise ValueError(f"rows.txt: `{row.kind} {row.line}` names no kind of row, or no command, route or page")
    return rows


def subjects(rows: list[Row]) -> set[str | None]:
    return {row.subject for row in rows if row.kind != "prepares"}
