"""The files, names and rules that docstrings, comments and pages refer to exist."""

from __future__ import annotations

import ast
import re
from collections import Counter, defaultdict
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
PACKAGE = ROOT / "src" / "marram"
CODE = (".py", ".pyx", ".pxd", ".lua")

PROSE = re.compile(r'(?<![\w"])r?"""(.*?)"""|(?:^|\s)# ([^\n]*)', re.DOTALL)
FILE = re.compile(r"(?<![\w/.*-])((?:[\w-]+/)*[a-z0-9_]+\.(?:py|pyx|pxd|lua))\b")
DOTTED = re.compile(r"(?<![\w/.:-])([A-Za-z_]\w*(?:\.[A-Za-z_]\w*)+)")
RULE_CODE = re.compile(
    r"(?<![\w/.+%-])(?!P(?:[1-9]|1[0-7])\b|L[0-7]\b|S3\b)[A-Z][1-9][0-9]?\b(?![-.]\w)"
)
RULE_STATED = re.compile(r"\bRule ([a-z]+(?:-[a-z]+)+):")
RULE_CITED = re.compile(r"\brule\s+([a-z]+(?:-[a-z]+)+)")
NO_NAMES = {
    "marram.store",  # a logger
    "marram.proto",  # files and folders
    "marram.toml",
    "marram.service",
    "marram.damaged",
    "marram.evicts",
    "Order.lines",  # a user's class in an example
}
USERS_FILE = re.compile(r'title="(\S+)"')  # one that a page has its reader write


def files(folder: Path, *suffixes: str) -> list[Path]:
    return sorted(p for p in folder.rglob("*") if p.suffix in suffixes and "_pb2" not in p.name)


SOURCES = files(PACKAGE, ".py", ".pyx", ".pxd")
TESTS = [path for path in files(ROOT / "tests", ".py") if path.name != Path(__file__).name]
PAGES = [*files(ROOT / "docs", ".md"), ROOT / "ARCHITECTURE.md", ROOT / "CONTRIBUTING.md"]


@cache
def prose(path: Path) -> str:
    """A page, or the docstrings and comments of a source file."""
    text = path.read_text()
    if path.suffix == ".md":
        return text
    return "\n".join(docstring or comment for docstring, comment in PROSE.findall(text))


@cache
def modules() -> dict[str, list[Path]]:
    """The package's modules by each ending of their names: "store", "store.store", ..."""
    found = defaultdict(list)
    for path in PACKAGE.rglob("*.py"):
        parts = path.relative_to(PACKAGE.parent).with_suffix("").parts
        parts = parts[:-1] if parts[-1] == "__init__" else parts
        for start in range(len(parts)):
            found[".".join(parts[start:])].append(path)
    return dict(found)


@cache
def classes() -> dict[str, list[tuple[ast.ClassDef, set[str]]]]:
    """The package's classes by name, each with the names that its body mentions."""
    found = defaultdict(list)
    for path in files(PACKAGE, ".py"):
        text = path.read_text()
        lines = text.splitlines()
        for node in ast.parse(text).body:
            if isinstance(node, ast.ClassDef):
                found[node.name].append((node, names_in(lines[node.lineno : node.end_lineno])))
    return dict(found)


def names_in(lines: list[str]) -> set[str]:
    return set(re.findall(r"\w+", PROSE.sub("", "\n".join(lines))))


def module_has(module: str, name: str) -> bool:
    return any(name in names_in(path.read_text().splitlines()) for path in modules()[module])


def class_has(cls: str, name: str) -> bool:
    """A class of another library is believed to have every name."""
    if cls not in classes():
        return cls not in ("Protocol", "Generic", "NamedTuple")
    return any(
        name in names
        or any(class_has(base, name) for base in map(base_name, node.bases) if base != cls)
        for node, names in classes()[cls]
    )


def base_name(base: ast.expr) -> str:
    return ast.unparse(base).partition("[")[0].rpartition(".")[2]


def unmapped_files() -> Iterator[tuple[Path, str]]:
    for index in PACKAGE.rglob("__init__.py"):
        text = ast.get_docstring(ast.parse(index.read_text())) or ""
        named = set(re.findall(r"\w+\.\w+|\w+/", text))
        for path in index.parent.iterdir():
            if path.is_dir():
                if (path / "__init__.py").exists() and f"{path.name}/" not in named:
                    yield index, f"does not name {path.name}/"
            elif (
                path.suffix in CODE
                and not path.name.startswith("__")
                and not {path.name, f"{path.stem}.py"} & named  # a .pxd goes with its .py
            ):
                yield index, f"does not name {path.name}"


def missing_files() -> Iterator[tuple[Path, str]]:
    known = [*ROOT.glob("*.py"), *PACKAGE.rglob("*_pb2*.py")]
    for folder in ("src", "tests", "benchmarks", "examples", "docs", "tools"):
        known += files(ROOT / folder, *CODE)
    endings = {"/".join(path.parts[-size:]) for path in known for size in range(1, 8)}
    for path in (*SOURCES, *TESTS, *PAGES):
        text = prose(path)
        for name in sorted({*FILE.findall(text)} - endings - {*USERS_FILE.findall(text)}):
            yield path, f"there is no {name}"


def resolves(dotted: str) -> bool:
    """marram.a.b, module.Name and Class.name must exist. `store.put` may be a variable's."""
    if dotted in NO_NAMES:
        return True
    first, *rest = parts = dotted.split(".")
    if first in classes():
        return class_has(first, rest[0])
    size = max(n for n in range(len(parts) + 1) if not n or ".".join(parts[:n]) in modules())
    if size in (0, len(parts)):
        return True
    is_class_or_constant = re.fullmatch(r"[A-Z]\w*[^_]", parts[size])  # not checkpoint.N
    if first != "marram" and not is_class_or_constant:
        return True
    return module_has(".".join(parts[:size]), parts[size])


def missing_names() -> Iterator[tuple[Path, str]]:
    for path in SOURCES:
        for dotted in sorted(set(DOTTED.findall(prose(path)))):
            if not resolves(dotted):
                yield path, f"there is no {dotted}"


def rule_codes() -> Iterator[tuple[Path, str]]:
    for path in (*SOURCES, *TESTS, *PAGES):
        if codes := sorted(set(RULE_CODE.findall(prose(path)))):
            yield path, f"state these rules in words: {' '.join(codes)}"


def unstated_rules() -> Iterator[tuple[Path, str]]:
    stated = Counter(rule for path in SOURCES for rule in RULE_STATED.findall(prose(path)))
    for path in (*SOURCES, *TESTS, *PAGES):
        for rule in sorted({*RULE_CITED.findall(prose(path)), *RULE_STATED.findall(prose(path))}):
            if stated[rule] != 1:
                yield path, f"rule {rule} is stated {stated[rule]} times"


def listed(faults: Iterator[tuple[Path, str]]) -> list[str]:
    return [f"{path.relative_to(ROOT)}: {fault}" for path, fault in faults]


def test_each_folder_names_all_its_files() -> None:
    assert not listed(unmapped_files())


@pytest.mark.slow
def test_a_file_that_is_referred_to_exists() -> None:
    assert not listed(missing_files())


@pytest.mark.slow
def test_a_name_that_is_referred_to_exists() -> None:
    assert not listed(missing_names())


def test_rules_have_names_and_no_codes() -> None:
    assert not listed(rule_codes())


def test_a_rule_that_is_cited_is_stated_once() -> None:
    assert not listed(unstated_rules())


@pytest.mark.slow
def test_the_checks_can_fail() -> None:
    assert (
        resolves("contract.TRANSIENT_ERRORS")
        and resolves("Store.close")
        and resolves("marram.open")
    )
    assert not any(map(resolves, ("engine.TRANSIENT_ERRORS", "Store.slices", "marram.doors")))
    assert RULE_CODE.findall("as C4 says (P1, P17, P18)") == ["C4", "P18"]
