"""Embedded stores behind one face: each that is installed does the whole work right."""

from __future__ import annotations

from pathlib import Path

import pytest

from marram.errors import InvalidArgument
from marram.lab.bench.comparisons import stores
from marram.lab.bench.comparisons.compare_embedded import (
    PHASES,
    Plan,
    Work,
    WrongAnswer,
    compare,
    run,
)
from marram.lab.bench.comparisons.stores import KINDS, Settings, installed_kinds

TINY = Plan(keys=200, rounds=2, reads=150, cold_reads=20, seeks=5, sync_puts=16)


@pytest.fixture(autouse=True)
def hasty(monkeypatch):
    """Background work is short after so few rows, and the garbage is pytest's."""
    monkeypatch.setattr("marram.lab.bench.comparisons.resources.SETTLED_S", 0.05)
    monkeypatch.setattr("gc.collect", lambda: 0)


@pytest.mark.parametrize("name", KINDS)
def test_a_store_answers_right_in_every_phase(tmp_path: Path, name):
    store = KINDS[name]
    if not store.is_installed():
        pytest.skip(f"{name} is not installed")
    found = run(store, Work(TINY), str(tmp_path), print)
    expected = set(PHASES)
    if not store.is_persistent:
        expected -= {"settle", "size", "open", "readcold", "sync1", "sync16"}
    if not store.seeks:
        expected -= {"seek100", "seekwrite"}
    assert set(found) == expected
    assert all(figure >= 0 for figure in found.values())
    assert found["fillrandom"] > 0


@pytest.mark.parametrize(
    ("method", "answer"),
    [("get", lambda key: b"wrong"), ("rows", lambda: iter(()))],
)
def test_a_store_that_answers_wrong_is_no_result(tmp_path, method, answer):
    wrong = KINDS["dict"].open("", Settings())._replace(**{method: answer})
    with pytest.raises(WrongAnswer, match="dict: "):
        run(KINDS["dict"]._replace(open=lambda *_: wrong), Work(TINY), str(tmp_path), print)


def test_rounds_alternate_and_ratios_are_theirs(tmp_path):
    said: list[str] = []
    chosen, _ = installed_kinds(["marram-memory", "sqlite3", "dict"])
    plan = Plan(
        keys=200, rounds=2, directory=str(tmp_path), reads=50, cold_reads=5, seeks=2, sync_puts=16
    )
    result = compare(plan, chosen, "marram bench embedded", said.append)
    turns = [line.split(": ")[1].split(",")[0] for line in said if line.startswith("round")]
    assert turns == ["marram-memory", "sqlite3", "dict"] * 2
    assert [set(one) for one in result["rounds"]] == [set(turns)] * 2
    found = result["ratios"]["marram-memory / sqlite3"]["readrandom"]
    ratios = [
        one["marram-memory"]["readrandom"] / one["sqlite3"]["readrandom"]
        for one in result["rounds"]
    ]
    assert (found["min"], found["max"]) == (min(ratios), max(ratios))
    assert list(tmp_path.iterdir()) == []


def test_a_package_that_is_missing_is_left_out_with_a_note(monkeypatch):
    def missing(name: str) -> None:
        raise ImportError(name)

    monkeypatch.setattr(stores, "import_module", missing)
    made, notes = installed_kinds([])
    assert [store.name for store in made] == ["marram-memory", "marram-lsm", "sqlite3", "dict"]
    assert notes[0] == "left out: rocksdict is not installed (pip install rocksdict)"
    assert len(notes) == 4
    with pytest.raises(InvalidArgument, match="lmdb is not installed"):
        installed_kinds(["lmdb"])


def test_an_unknown_store_is_refused():
    with pytest.raises(InvalidArgument, match="there is no store 'oracle'"):
        installed_kinds(["oracle"])


@pytest.mark.parametrize("values", [{"keys": 99}, {"rounds": 0}, {"sync_puts": 15}, {"reads": 0}])
def test_an_invalid_plan_is_refused(values):
    with pytest.raises(InvalidArgument):
        Plan(**values)
