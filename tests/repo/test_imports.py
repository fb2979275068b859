"""marram's modules import each other in one direction only, and no more than they need."""

from __future__ import annotations

import ast
import re
import subprocess
import sys
from graphlib import TopologicalSorter
from pathlib import Path

import pytest

from tests.repo.test_tidy import ROOT, SOURCES


@pytest.mark.slow
def test_no_imports_form_a_circle_even_in_functions_or_for_types() -> None:
    paths = {
        ".".join(path.relative_to(ROOT / "src").with_suffix("").parts).removesuffix(
            ".__init__"
        ): path
        for path in SOURCES
    }
    graph = TopologicalSorter()
    for module, path in paths.items():
        imported = set()
        for node in ast.walk(ast.parse(path.read_bytes())):
            if isinstance(node, ast.Import):
                imported |= {alias.name for alias in node.names}
            elif isinstance(node, ast.ImportFrom):
                assert not node.level, f"{module} has a relative import"
                names = [f"{node.module}.{alias.name}" for alias in node.names]
                imported |= {name if name in paths else node.module for name in names}
        graph.add(module, *imported - {module})
    graph.prepare()  # raises CycleError, which names the modules


def loaded_by(code: str, *arguments: object) -> set[str]:
    """The modules of marram.storage that a program has loaded in the end, as paths."""
    code += "\nimport sys; print(*(getattr(it, '__file__', '') for it in sys.modules.values()))"
    output = subprocess.check_output([sys.executable, "-c", code, *map(str, arguments)], text=True)
    found = re.findall(r"/marram/(storage/\S+\.py)", output)
    return {path for path in found if not path.endswith("__init__.py")}


def test_the_reading_list_names_all_of_storage_that_the_core_imports() -> None:
    text = (ROOT / "ARCHITECTURE.md").read_text().partition("## The core in one evening")[2]
    rows = "\n".join(line for line in text.partition("\n## ")[0].splitlines() if line[:1] == "|")
    named = tuple(re.findall(r"`(storage/[^`]+)`", rows))
    core = loaded_by("import marram.storage.store.store")
    assert "storage/store/write/writer.py" in core
    assert not [path for path in core if not path.startswith(named)]


@pytest.mark.slow
@pytest.mark.parametrize("shared", [False, True])
def test_a_store_loads_only_its_own_engine(tmp_path: Path, shared: bool) -> None:
    code = f"import marram, sys; marram.open(sys.argv[1], shared={shared}, engine={{!r}}).close()"
    for engine in ("memory", "lsm"):
        for named in (engine, None):  # then the directory says which
            loaded = loaded_by(code.format(named), tmp_path / engine)
            assert any("/lsm/" in path for path in loaded) == (engine == "lsm")
