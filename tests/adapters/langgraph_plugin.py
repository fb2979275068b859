"""A plug-in for the pytest that runs LangGraph's own tests: their saver in memory becomes ours."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from importlib.metadata import version

import pytest

import marram
from marram.adapters.langgraph import MarramSaver

FIXTURES = ("sync_checkpointer", "async_checkpointer")

BROKEN = "it fails with LangGraph's own savers too"
TIMED = "it fails on a busy machine, because one task has only 10 ms to end before another"

LEFT_OUT = {
    "test_large_cases.py::test_root_graph": ("1.0.", BROKEN),
    "test_pregel.py::test_imp_nested": ("1.0.", TIMED),
    "test_pregel_async.py::test_imp_exception": ("1.3.", BROKEN),
    "test_pregel_async.py::test_imp_nested": ("1.", TIMED),
}
"""By test: how the versions of LangGraph begin in which it is skipped, and why."""


def pytest_collection_modifyitems(items: list[pytest.Function]) -> None:
    def takes_ours(item: pytest.Function) -> bool:
        params = item.callspec.params if hasattr(item, "callspec") else {}
        return "memory" in map(params.get, FIXTURES)

    items[:] = filter(takes_ours, items)
    for item in items:
        series, reason = LEFT_OUT.get(f"{item.path.name}::{item.originalname}", ("", ""))
        if reason and version("langgraph").startswith(series):
            item.add_marker(pytest.mark.skip(reason))


@pytest.fixture(scope="session")
def marram_store(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[str, marram.Handle]]:
    directory = str(tmp_path_factory.mktemp("store"))
    with marram.open(directory, shared=True, durability="none") as db:
        yield directory, db


@pytest.fixture(autouse=True)
def marram_saver(
    marram_store: tuple[str, marram.Handle], monkeypatch: pytest.MonkeyPatch
) -> Iterator[None]:
    directory, db = marram_store
    made = []

    def saver() -> closing[MarramSaver]:
        made.append(MarramSaver(directory, durability="none"))
        return closing(made[-1])

    db.clear()
    monkeypatch.setattr("tests.conftest._checkpointer_memory", saver)
    yield
    assert made, "the test did not get our saver"
