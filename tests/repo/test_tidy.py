"""House rules that a reader relies on, as tests (CONTRIBUTING.md)."""

from __future__ import annotations

import ast
import pathlib
import re
import subprocess
import sys
from collections import Counter
from collections.abc import Callable, Iterator

import pytest

Rule = Callable[[pathlib.Path, str, ast.Module], Iterator[str]]
"""Gives what breaks it in a file, each in a few words."""

ROOT = pathlib.Path(__file__).parents[2]
SOURCES = sorted(path for path in (ROOT / "src").rglob("*.py") if "_pb2" not in path.name)
COMPILED = sorted((ROOT / "src").rglob("*.p[yx][xd]"))  # .pyx and .pxd

# Both limits count only code, so that no explanation is squeezed to meet them.
FUNCTION_LINES_MAX = 70
FILE_LINES_MAX = 800
READ_PICKLES = ("policy.py", "pickles.py")  # for allow_pickle=True of Cache, and of memoize()
BANNED_NAMES = {"utils", "util", "common", "helpers", "core", "manager", "base", "misc"}
NAMED_BY_OTHERS = "diskcache/core.py"  # programs import it by that name
UNFORMATTED_TABLES = {
    "src/marram/foundation/options.py": 1,
    "src/marram/foundation/thresholds.py": 1,
    "src/marram/server/config.py": 1,
    "src/marram/server/node/settings.py": 2,
    "tests/server/test_problems.py": 1,
    "tests/system/states/calls.py": 1,
}
"""How many blocks of a file the formatter leaves alone. Add none."""


def owner(path: pathlib.Path, text: str, tree: ast.Module) -> Iterator[str]:
    """A module says what it owns."""
    docstring = ast.get_docstring(tree) or ""
    if not docstring:
        yield "no docstring"
    elif text.count("\n") > 60:
        if len(docstring.splitlines()) < 3:
            yield "the header lacks what the module owns, its rules, its threading"
        if "hreading" not in docstring:
            yield "the header says nothing about threads"


def length(path: pathlib.Path, text: str, tree: ast.Module) -> Iterator[str]:
    """Functions and files stay short."""
    code = lines_of_code(text, tree)
    if len(code) > FILE_LINES_MAX:
        yield f"{len(code)} lines of code"
    for node in ast.walk(tree):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            lines = len(code.intersection(range(node.lineno, node.end_lineno + 1)))
            if lines > FUNCTION_LINES_MAX:
                yield f"{node.name} has {lines} lines of code"


def lines_of_code(text: str, tree: ast.Module) -> set[int]:
    """The numbers of the lines that are not empty, a comment or part of a docstring."""
    lines = enumerate(text.split("\n"), 1)
    code = {number for number, line in lines if line.lstrip()[:1] not in ("", "#")}
    for node in ast.walk(tree):
        match node:
            case ast.Expr(ast.Constant(str())):
                code.difference_update(range(node.lineno, node.end_lineno + 1))
    return code


def name(path: pathlib.Path, text: str, tree: ast.Module) -> Iterator[str]:
    """No room is without a meaning."""
    if {path.stem, path.parent.name} & BANNED_NAMES and not path.match(NAMED_BY_OTHERS):
        yield "the name says nothing"


def debts(path: pathlib.Path, text: str, tree: ast.Module) -> Iterator[str]:
    """Nothing is left for later, or read blindly; the linter finds other debts, also in tests."""
    yield from re.findall(r"NotImplementedError", text)
    if path.name not in READ_PICKLES:
        yield from re.findall(r"(?m)^ *(?:import|from) (?:pickle|marshal|shelve)\b", text)


def documentation(path: pathlib.Path, text: str, tree: ast.Module) -> Iterator[str]:
    """Every public name is documented."""

    def visit(body: list[ast.stmt], owner: str, documented_elsewhere: bool) -> Iterator[str]:
        for node in body:
            if not isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
                continue
            if node.name.startswith("_"):
                continue
            decorators = {getattr(d, "id", getattr(d, "attr", "")) for d in node.decorator_list}
            excused = documented_elsewhere or "overload" in decorators or "setter" in decorators
            if not ast.get_docstring(node) and not excused:
                yield f"{owner}{node.name} has no docstring"
            if isinstance(node, ast.ClassDef):
                # A class that implements an interface says nothing twice.
                yield from visit(node.body, f"{node.name}.", _implements(node))

    yield from visit(tree.body, "", False)


@pytest.mark.slow
def test_every_file_keeps_the_rules() -> None:
    faults = []
    for path in SOURCES:
        text = path.read_text()
        tree = ast.parse(text)
        rules = (owner, length, name, debts, documentation)
        found = [one for rule in rules for one in rule(path, text, tree)]
        faults += [f"{path.relative_to(ROOT)}: {one}" for one in found]
    assert not faults


def test_the_formatter_decides_outside_a_few_tables() -> None:
    """A statement that is exempt from it can be packed to meet a limit of lines."""
    folders = ("src", "tests", "examples", "benchmarks", "tools", "docs")
    paths = [ROOT / "setup.py", *(path for at in folders for path in (ROOT / at).rglob("*.py"))]
    found = Counter(
        (path.relative_to(ROOT).as_posix(), kind)
        for path in paths
        for kind in re.findall(r"# *(?:fmt|yapf): *(skip|off|disable)", path.read_text())
    )
    assert found == {(path, "off"): count for path, count in UNFORMATTED_TABLES.items()}


def test_compiled_forms_are_as_short() -> None:
    assert len(COMPILED) > 50
    assert not [path for path in COMPILED if path.read_text().count("\n") > FILE_LINES_MAX]


def _implements(node: ast.ClassDef) -> bool:
    text = (ast.get_docstring(node) or "").lower()
    return bool(node.bases) or "env.api" in text or node.name.endswith(("Env", "File"))


def test_importing_marram_loads_nothing_heavy() -> None:
    code = (
        "import sys; before = set(sys.modules); import marram; marram.open; "
        "print('\\n'.join(set(sys.modules) - before))"
    )
    out = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    loaded = {name.split(".")[0] for name in out.stdout.split()}
    assert not loaded & {"asyncio", "socket", "ssl", "http", "selectors", "multiprocessing"}
    foreign = {n for n in loaded if n not in sys.stdlib_module_names and n != "marram"}
    # A compiled leaf brings two modules that are Cython's book-keeping and have no file.
    foreign = {n for n in foreign if n != "cython_runtime" and not n.startswith("_cython")}
    foreign.discard("_missing_stdlib_info")  # Python's own from 3.15 on, although it is not listed
    assert foreign <= {"isal"}, f"third-party modules: {foreign}"


def test_nothing_names_a_registry_host_or_a_machine_path() -> None:
    hosts = re.compile(
        "py" + r"pi\.org|files\.python" + r"hosted|regis" + r"try\.npmjs|/wo" + "rk/"
    )
    tracked = subprocess.run(
        ["git", "ls-files"], cwd=ROOT, capture_output=True, text=True, check=False
    ).stdout.split()
    for name in tracked:
        path = ROOT / name
        if path.suffix in (".py", ".md", ".toml", ".txt", ".yml", "") and path.is_file():
            assert not hosts.search(path.read_text(errors="replace")), name
