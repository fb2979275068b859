"""`make test` installs what its tests import, and in the versions of the lock."""

from __future__ import annotations

import ast
import re
import sys
import tomllib
from collections.abc import Iterator
from importlib.metadata import packages_distributions
from pathlib import Path

from packaging.requirements import Requirement

ROOT = Path(__file__).parents[2]
EXTRAS = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]
OURS = {"marram", "tests", "benchmarks", "tools"}
COME_WITH_OTHERS = {"packaging", "typing_extensions"}  # pytest and pydantic need them


def normalized(package: str) -> str:
    return re.sub(r"[_.]", "-", package.lower())


def requirements_of(extra: str) -> Iterator[Requirement]:
    for requirement in EXTRAS[extra]:
        if own := re.fullmatch(r"marram\[(.+)]", requirement):
            for each in own[1].split(","):
                yield from requirements_of(each)
        else:
            yield Requirement(requirement)


def needed_by(path: Path) -> Iterator[str]:
    """The modules that a file imports before it could skip itself."""
    for node in ast.parse(path.read_text("utf-8")).body:
        if isinstance(node, ast.Import):
            yield from (alias.name.partition(".")[0] for alias in node.names)
        elif isinstance(node, ast.ImportFrom) and not node.level:
            yield node.module.partition(".")[0]
        elif isinstance(node, ast.Assign | ast.Expr) and "importorskip" in ast.unparse(node):
            return


def test_the_extra_has_what_the_tests_import() -> None:
    names = re.search(r"^OWN_TARGET := ([^:]+)^APART", (ROOT / "Makefile").read_text(), re.M)[1]
    apart = {ROOT / "tests" / name for name in re.findall(r"[\w/]+", names)}
    installed = {normalized(each.name) for each in requirements_of("test")}
    providers = packages_distributions()
    known = OURS | COME_WITH_OTHERS | sys.stdlib_module_names
    missing = [
        f"{path.relative_to(ROOT)}: {module}"
        for path in (ROOT / "tests").rglob("test_*.py")
        if apart.isdisjoint(path.parents)
        for module in needed_by(path)
        if module not in known and installed.isdisjoint(map(normalized, providers.get(module, ())))
    ]
    assert not missing


def test_the_lock_has_a_version_of_all_that_its_extras_ask_for() -> None:
    lines = (ROOT / "tests" / "constraints.txt").read_text().splitlines()
    pins = [re.fullmatch(r"([\w-]+)==(\S+)( ; .+)?", line) for line in lines if line[0] != "#"]
    assert all(pins), "the lock has versions alone, and names no index and no path"
    extras = re.search(r"^LOCKED := (.+)", (ROOT / "Makefile").read_text(), re.M)[1].split()
    unlocked = {
        str(wanted)
        for extra in extras
        for wanted in requirements_of(extra)
        if not any(pin[1] == normalized(wanted.name) and pin[2] in wanted.specifier for pin in pins)
    }
    assert not unlocked, "make lock"
