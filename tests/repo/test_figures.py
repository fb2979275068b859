"""The documents' tables of figures are those of the results that are kept.

    MARRAM_WRITE_DOCS=1 python -m pytest tests/repo/test_figures.py

writes them anew.
"""

from __future__ import annotations

from benchmarks import tables
from marram.cli.bench.comparisons.results import read_result
from tests.repo.test_documents import ROOT, check

FRONT, BENCHMARKS = ROOT / "README.md", ROOT / "docs" / "benchmarks.md"


def test_the_documents_have_the_figures_that_are_kept() -> None:  # one test: it may write them
    results = ROOT / "benchmarks" / "results"
    stores, large, servers = (
        read_result(str(results / f"{name}.json")) for name in ("embedded", "embedded-5m", "server")
    )
    known = f"{tables.about(stores)}\n\n{tables.embedded(stores, 'marram-memory')}"
    check(BENCHMARKS, "embedded", known)
    known = f"{tables.about(large)}\n\n{tables.embedded(large, 'marram-lsm')}"
    check(BENCHMARKS, "embedded-5m", known)
    first, *others = [name for name in servers["settings"]["order"] if name != "marram"]
    check(BENCHMARKS, "server", f"{tables.about(servers)}\n\n{tables.servers(servers, [first])}")
    check(BENCHMARKS, "valkey", tables.servers(servers, others))
    check(FRONT, "headlines", tables.headlines(servers, stores))
