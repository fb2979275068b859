"""`make test` installs what its tests import. CI has more packages, and would not notice a gap."""

from __future__ import annotations

import ast
import re
import sys
import tomllib
from collections.abc import Iterator
from importlib.metadata import packages_distributions
from pathlib import Path

ROOT = Path(__file__).parents[2]
EXTRAS = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]
OURS = {"marram", "tests", "benchmarks", "tools"}
COME_WITH_OTHERS = {"typing_extensions"}  # pydantic needs it


def normalized(package: str) -> str:
    return package.lower().replace("_", "-")


def packages_of(extra: str) -> Iterator[str]:
    for requirement in EXTRAS[extra]:
        if own := re.fullmatch(r"marram\[(.+)]", requirement):
            for each in own[1].split(","):
                yield from packages_of(each)
        else:
            yield normalized(re.match(r"[\w-]+", requirement)[0])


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
    apart = re.search(r"^APART := .*?%,(\w.*) \$\(WITHOUT", (ROOT / "Makefile").read_text(), re.M)
    installed, providers = set(packages_of("test")), packages_distributions()
    known = OURS | COME_WITH_OTHERS | sys.stdlib_module_names
    missing = [
        f"{path.relative_to(ROOT)}: {module}"
        for path in (ROOT / "tests").rglob("test_*.py")
        if path.relative_to(ROOT).parts[1] not in apart[1].split()
        for module in needed_by(path)
        if module not in known and installed.isdisjoint(map(normalized, providers.get(module, ())))
    ]
    assert not missing
