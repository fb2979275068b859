"""The documents' tables of figures are those of the results that are kept."""

from __future__ import annotations

import re

from benchmarks.kit import report, results
from benchmarks.parts import HEADLINES, PARTS
from tests.repo.test_documents import check_file


def test_the_documents_have_the_figures_that_are_kept() -> None:
    kept = results.kept(results.PUBLISHED)
    assert kept.keys() <= {part.name for part in PARTS}
    for document, text in report.documents(PARTS, HEADLINES, kept).items():
        check_file(document, text)


def test_each_figure_in_the_readme_names_its_number_of_clients() -> None:
    clients = re.compile(r"\b\d+ (client|thread|process)")
    assert [each.title for each in HEADLINES if not clients.search(each.title)] == []
