"""The documents' tables of figures are those of the results that are kept."""

from __future__ import annotations

from benchmarks import tables
from marram.lab.bench.comparisons.results import read_result
from tests.repo.test_documents import ROOT, check, check_page


def test_the_documents_have_the_figures_that_are_kept() -> None:
    kept = (ROOT / "benchmarks" / "results").glob("*.json")
    results = {path.stem: read_result(str(path)) for path in kept}
    check_page("results.md", tables.page(results))
    check(ROOT / "README.md", "headlines", tables.headlines(results["server"], results["embedded"]))
