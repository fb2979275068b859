"""The modules of marram import each other in one direction only."""

from __future__ import annotations

import ast
from graphlib import TopologicalSorter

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
