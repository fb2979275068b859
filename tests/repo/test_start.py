"""What importing marram does to a program, and that pickles of earlier releases load."""

from __future__ import annotations

import copy
import dataclasses
import inspect
import os
import pickle
import subprocess
import sys
import typing
from pathlib import Path

import pytest

import marram


def bare(program, *arguments):
    """Run a program in a Python that has loaded nothing, not even by .pth files."""
    path = os.pathsep.join([str(Path(marram.__file__).parents[1]), *sys.path])
    return subprocess.run(
        [sys.executable, "-S", "-c", program, *map(str, arguments)],
        env={**os.environ, "PYTHONPATH": path},
        capture_output=True,
        text=True,
        check=False,
    )


LONE_PROGRAMS = {
    "exclusive": "with marram.open(sys.argv[1]) as db: db[b'a'] = db.get(b'a', b'1')",
    "shared": "with marram.open(sys.argv[1], shared=True) as db: db[b'a'] = db.get(b'a', b'1')",
    "cache": "with marram.diskcache.Cache(sys.argv[1]) as cache: cache.set('a', cache.get('a'))",
}
NOT_IN_A_LONE_PROGRAM = (
    "asyncio",
    "ssl",
    "urllib.parse",
    "marram.api.client.",
    "marram.api.handles.element",
    "marram.api.locks",
    "marram.api.memo",
    "marram.api.queues",
    "marram.api.typed",
    "marram.cluster",
    "marram.commands.",
    "marram.foundation.protocol",
    "marram.server",
    "marram.storage.bucket.",
    "marram.storage.interchange",
    "marram.storage.tools",
)
# The base classes of a shared handle, and two records that its methods name.
IN_A_LONE_PROGRAM = {
    "marram.api.client.owner_calls",
    "marram.api.client.remote",
    "marram.commands.call",
    "marram.storage.bucket.plan",
}


@pytest.mark.parametrize("kind", LONE_PROGRAMS)
def test_a_lone_program_imports_no_client_no_collections_and_no_backups(tmp_path, kind):
    package = "marram.diskcache" if kind == "cache" else "marram"
    done = bare(f"import sys, {package}\n{LONE_PROGRAMS[kind]}\nprint(*sys.modules)", tmp_path)
    loaded = set(done.stdout.split()) - IN_A_LONE_PROGRAM

    assert "marram.storage.store.store" in loaded, done.stderr
    assert not [name for name in loaded if name.startswith(NOT_IN_A_LONE_PROGRAM)]
    assert ("marram.storage.engines.lsm" in loaded) == (kind == "cache")


@pytest.mark.slow
def test_an_owner_imports_no_cluster_no_client_and_no_other_protocol(tmp_path):
    program = """
import asyncio, sys
from marram.foundation.env.processes import listen
from marram.shared.owner import OFF, Server, ServerConfig

async def serve():
    config = ServerConfig(dir=sys.argv[1], http_port=OFF, frame_port=OFF, grpc_port=OFF)
    server = Server(config, local=listen(sys.argv[1], "owner.sock"))
    await server.start()
    server.figures()
    await server.stop()

asyncio.run(serve())
print(*sys.modules)
"""
    done = bare(program, tmp_path)
    loaded = set(done.stdout.split())

    assert "marram.server.replication.replication" in loaded, done.stderr
    unwanted = (
        "marram.api.client.",
        "marram.api.handle",
        "marram.grpc",
        "marram.server.listeners.http",
        "marram.storage.engines.lsm",
        "marram.server.raft",
        "marram.server.sharding",
        "marram.server.replication.admission",
        "marram.server.replication.replica_connection",
        "marram.server.replication.upstream_connection",
    )
    assert not [name for name in loaded if name.startswith(unwanted)]
    # WAIT and the commit bound need these on every server.
    assert {name for name in loaded if name.startswith("marram.cluster.")} == {
        "marram.cluster.quorum",
        "marram.cluster.replication",
        "marram.cluster.replication.acks",
        "marram.cluster.replication.keeping_up",
        "marram.cluster.replication.lag",
    }


def test_options_behave_as_a_frozen_dataclass():
    options = marram.Options("lsm", max_bytes=10)

    assert dataclasses.replace(options, max_bytes=0) == marram.Options(engine="lsm") != options
    assert dataclasses.asdict(options)["engine"] == "lsm"
    assert inspect.signature(marram.Options).parameters["durability"].default == "sync"
    assert {pickle.loads(pickle.dumps(options)), copy.copy(options)} == {options}
    assert repr(options).startswith("Options(engine='lsm', durability='sync', ")
    with pytest.raises(dataclasses.FrozenInstanceError):
        options.max_bytes = 1
    for arguments, named in ((), {"colour": 1}), (("lsm",), {"engine": "lsm"}), ((0,) * 99, {}):
        with pytest.raises(TypeError, match=next(iter(named), "positional")):
            marram.Options(*arguments, **named)


def test_a_named_tuple_keeps_its_methods_its_defaults_and_its_types():
    position = marram.Position(1, sequence=2)

    assert (str(position), pickle.loads(pickle.dumps(position))) == ("1-2", (1, 2))
    assert typing.get_type_hints(marram.Position) == {"epoch": int, "sequence": int}


def test_positions_and_events_that_0_2_pickled_load_in_a_process_without_marram():
    position = b"cmarram.coding.position\nPosition\n(I1\nI2\ntR."
    event = b"cmarram.coding.event\nEvent\n."
    done = bare(f"import pickle; print(pickle.loads({position}), pickle.loads({event}).__name__)")

    assert done.stdout == "1-2 Event\n", done.stderr


@pytest.mark.parametrize("pure", ["", "1"])
def test_opening_a_store_never_touches_the_garbage_collector(tmp_path, monkeypatch, pure):
    monkeypatch.setenv("MARRAM_PURE", pure)
    monkeypatch.delenv("MARRAM_REQUIRE_COMPILED", raising=False)
    program = """
import gc, sys
gc.disable = gc.enable = gc.freeze = gc.unfreeze = gc.set_threshold = None
import marram
for _ in "new", "again":
    with marram.open(sys.argv[1]) as db:
        print(db.increment(b"n"))
"""
    done = bare(program, tmp_path)

    assert done.stdout == "1\n2\n", done.stderr


def test_options_that_0_3_pickled_load_and_get_the_defaults_of_newer_ones():
    start = b"ccopyreg\n__newobj__\n(cmarram.foundation.options\nOptions\ntR"

    assert pickle.loads(start + b"(dVengine\nVlsm\nsb.") == marram.Options("lsm")


def test_options_and_acks_that_0_2_pickled_load():
    start = b"ccopyreg\n__newobj__\n("
    options = start + b"cmarram.options\nOptions\ntR(Vlsm\nVnone\nlb."
    acks = start + b"cmarram.client.levels\nAcks\ntR(I2\nI00\nNlb."

    assert pickle.loads(options) == marram.Options("lsm", "none")
    assert pickle.loads(acks) == marram.Acks(2, on_disk=False)
