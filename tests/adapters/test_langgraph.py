"""LangGraph's conformance suite for checkpointers; in the long form, its own tests too."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import closing
from dataclasses import dataclass
from datetime import date
from importlib.util import find_spec
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest

pytest.importorskip("langgraph.checkpoint.conformance")

from langchain_core.messages import HumanMessage
from langgraph.checkpoint.base import empty_checkpoint
from langgraph.checkpoint.conformance import checkpointer_test, validate
from langgraph.checkpoint.serde.jsonplus import JsonPlusSerializer
from upstream import sources

import marram
from marram.adapters.langgraph import MarramSaver
from tests.depth import DEPTH

HAS_STRICT_MODE = find_spec("langgraph.checkpoint.serde.event_hooks") is not None


class Threads(MarramSaver):
    """What is awaited is done by the methods for threads."""

    async def aget_tuple(self, *args: Any) -> Any:
        return self.get_tuple(*args)

    async def alist(self, *args: Any, **how: Any) -> Any:
        for found in self.list(*args, **how):
            yield found

    async def aput(self, *args: Any) -> Any:
        return self.put(*args)

    async def aput_writes(self, *args: Any, **how: Any) -> None:
        self.put_writes(*args, **how)

    async def adelete_thread(self, *args: Any) -> None:
        self.delete_thread(*args)

    async def acopy_thread(self, *args: Any) -> None:
        self.copy_thread(*args)

    async def adelete_for_runs(self, *args: Any) -> None:
        self.delete_for_runs(*args)


@pytest.mark.parametrize("kind", [MarramSaver, Threads])
async def test_conformance(kind: type[MarramSaver], place: str) -> None:
    @checkpointer_test(name=kind.__name__)
    async def saver() -> AsyncIterator[MarramSaver]:
        found = kind(place)
        yield found
        found.close()
        await found.aclose()

    report = await validate(saver)
    report.print_report()
    results = report.results.values()
    assert not [failure for result in results for failure in result.failures or ()]
    assert sum(result.tests_passed for result in results) >= 60


@pytest.mark.skipif(DEPTH < 1, reason="only the long form has them")
@pytest.mark.timeout(3600)
def test_langgraphs_own_tests_that_take_a_checkpointer(tmp_path: Path) -> None:
    folder = sources("langgraph")
    files = [
        path for path in folder.glob("tests/test_*.py") if "sync_checkpointer" in path.read_text()
    ]
    shutil.copy(Path(__file__).with_name("langgraph_plugin.py"), tmp_path)
    flags = ["-q", "--tb=short", "-o", "addopts=", "--allow-hosts=127.0.0.1", "--allow-unix-socket"]
    plugins = ["-p", "langgraph_plugin", "-p", "no:asyncio", "-p", "no:cacheprovider"]
    run = subprocess.run(
        [sys.executable, "-m", "pytest", *flags, *plugins, *sorted(files)],
        cwd=folder,
        env={**os.environ, "NO_DOCKER": "true", "PYTHONPATH": str(tmp_path)},
        capture_output=True,
        text=True,
        check=False,
    )
    print(run.stdout, run.stderr)
    assert run.returncode == 0
    assert int(re.findall(r"(\d+) passed", run.stdout)[-1]) > 200


def test_a_deleted_run_leaves_only_the_values_that_other_checkpoints_have(
    place: str, db: Any
) -> None:
    saver = MarramSaver(place)

    def save(thread: str, run: str, values: dict[str, str], new: list[str]) -> Any:
        config: Any = {"configurable": {"thread_id": thread, "checkpoint_ns": "a/b"}}
        checkpoint = empty_checkpoint()
        checkpoint["channel_values"] = checkpoint["channel_versions"] = values  # as versions too
        saved = saver.put(config, checkpoint, {"run_id": run}, {name: values[name] for name in new})
        saver.put_writes(saved, [("output", f"written in {run}")], "task")
        return saved

    save("t", "first", {"input": "secret", "name": "ada"}, ["input", "name"])
    kept = save("t", "second", {"input": "public", "name": "ada"}, ["input"])
    save("u", "first", {"name": "ada"}, ["name"])

    saver.delete_for_runs(["first"])

    assert not [key for key, value in db.items() if b"secret" in value or b"first" in value]
    assert not [key for key in db if b"/u/" in key]
    assert saver.get_tuple(kept).checkpoint["channel_values"] == {"input": "public", "name": "ada"}
    saver.delete_for_runs(["second"])
    assert not list(db)
    saver.close()


async def test_no_checkpoint_is_written_to_a_store_that_evicts(tmp_path: Path) -> None:
    saver = MarramSaver(tmp_path, max_bytes=10**8, eviction="lru")
    config: Any = {"configurable": {"thread_id": "t", "checkpoint_ns": ""}}
    with pytest.raises(marram.InvalidArgument, match="checkpoints are not written"):
        saver.put(config, empty_checkpoint(), {}, {})
    with pytest.raises(marram.InvalidArgument, match="checkpoints are not written"):
        await saver.aput(config, empty_checkpoint(), {}, {})
    assert saver.get_tuple(config) is await saver.aget_tuple(config) is None
    saver.close()
    await saver.aclose()


@dataclass
class Plan:
    steps: int

    def __post_init__(self) -> None:
        created_plans.append(self.steps)


created_plans: list[int] = []


def saved(saver: MarramSaver, value: object) -> Any:
    """Store a checkpoint whose only channel has this value, and return its config."""
    config: Any = {"configurable": {"thread_id": uuid4().hex, "checkpoint_ns": ""}}
    checkpoint = empty_checkpoint()
    checkpoint["channel_values"], checkpoint["channel_versions"] = {"x": value}, {"x": "1"}
    return saver.put(config, checkpoint, {}, {"x": "1"})


def loaded(saver: MarramSaver, config: Any) -> object:
    return saver.get_tuple(config).checkpoint["channel_values"]["x"]


@pytest.mark.skipif(not HAS_STRICT_MODE, reason="this LangGraph has no strict mode")
async def test_a_server_cannot_name_a_class_that_the_program_has_not_allowed(server_url):
    safe, own = [HumanMessage("hello"), date(2026, 1, 2), {1}], {"plans": [Plan(3)]}
    with closing(MarramSaver(server_url)) as saver:
        assert loaded(saver, saved(saver, safe)) == safe
        config = saved(saver, own)
        created_plans.clear()
        with pytest.raises(marram.WrongType, match=r"'Plan'.*allowed_msgpack_modules"):
            loaded(saver, config)
        with pytest.raises(marram.WrongType):
            await saver.aget_tuple(config)
        await saver.aclose()
    assert not created_plans
    listed = JsonPlusSerializer(allowed_msgpack_modules=[Plan])
    for serde in (listed, JsonPlusSerializer()):
        with closing(MarramSaver(server_url, serde=serde)) as saver:
            assert loaded(saver, config) == own


def test_without_a_strict_mode_a_url_needs_a_serde(server_url, monkeypatch):
    monkeypatch.setitem(sys.modules, "marram.adapters._strict_serde", None)
    with pytest.raises(marram.Unsupported, match="serde="):
        MarramSaver(server_url)
    MarramSaver(server_url, serde=JsonPlusSerializer()).close()


def test_a_directory_keeps_the_serde_of_langgraph(place):
    with closing(MarramSaver(place)) as saver:
        assert loaded(saver, saved(saver, Plan(3))) == Plan(3)
