"""The documents' tables of figures are those of the results that are kept."""

from __future__ import annotations

from benchmarks.kit import report, results
from benchmarks.parts import HEADLINES, PARTS
from tests.repo.test_documents import check_file


def test_the_documents_have_the_figures_that_are_kept() -> None:
    kept = results.kept(results.PUBLISHED)
    assert kept.keys() <= {part.name for part in PARTS}
    for document, text in report.documents(PARTS, HEADLINES, kept).items():
        check_file(document, text)
