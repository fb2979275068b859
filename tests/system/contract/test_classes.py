"""The classes of the handles side by side: each method is declared once, and has its signature."""

from __future__ import annotations

import inspect

import pytest

import marram
from marram.api.client.aio_server import AsyncServerDB
from marram.api.client.sync import ConnectedDB, ServerDB
from marram.foreign.handle import AsyncForeignDB
from marram.shared.aio import AsyncSharedDB
from marram.shared.handle import SharedDB
from tests.api.client.faces import Face
from tests.system.contract.backends import BACK_END_OF, DIRECTORY

BLOCKING = [marram.DB, SharedDB, ServerDB, ConnectedDB]
ASYNCHRONOUS = [marram.AsyncDB, AsyncSharedDB, AsyncServerDB, AsyncForeignDB]


def parameters(kind: type) -> dict[str, list[tuple[str, object, object]]]:
    """Of each public method: the name, kind and default of each parameter."""
    return {
        name: [(p.name, p.kind, p.default) for p in inspect.signature(member).parameters.values()]
        for name, member in inspect.getmembers(kind, callable)
        if not name.startswith("_")
    }


def test_what_open_and_connect_return_derives_from_the_public_classes(store, face):
    db = store._db if isinstance(store, Face) else store._thing
    prefix = "Async" if face.startswith("Async") else ""
    own = "DB" if BACK_END_OF[face] == DIRECTORY else "RemoteDB"
    assert {getattr(marram, prefix + name) for name in ("Handle", own)} <= set(type(db).__mro__)


@pytest.mark.parametrize("kind", BLOCKING + ASYNCHRONOUS)
def test_a_back_end_has_every_primitive_and_keeps_every_signature(kind):
    assert not inspect.isabstract(kind)
    declared = parameters(marram.Handle if kind in BLOCKING else marram.AsyncHandle)
    del declared["backup"]  # a path, or a name on the server
    assert {name: parameters(kind)[name] for name in declared} == declared
    assert [name for name in declared if not inspect.getdoc(getattr(kind, name))] == []


@pytest.mark.parametrize(
    ("name", "only_blocking", "only_asynchronous"),
    [
        ("Handle", "items keys update values", "contains position"),
        ("Transaction", "", "contains"),
        ("TypedDB", "popitem", "contains"),
        ("Lock", "", ""),
        ("Queue", "", ""),
        ("Job", "", ""),
        ("Worker", "", ""),
        ("Task", "", ""),
        ("TaskResult", "", ""),
    ],
)
def test_threads_and_asyncio_have_the_same_methods(name, only_blocking, only_asynchronous):
    blocking = parameters(getattr(marram, name))
    asynchronous = parameters(getattr(marram, f"Async{name}"))
    assert sorted(blocking.keys() - asynchronous.keys()) == only_blocking.split()
    assert sorted(asynchronous.keys() - blocking.keys()) == only_asynchronous.split()
    for method in blocking.keys() & asynchronous.keys() - {"load"}:
        assert blocking[method] == asynchronous[method], method
