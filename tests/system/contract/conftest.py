"""One contract for all handles: each test that takes `db` runs on every face of backends.py.

The tests are ordered by face, and all tests of a face share its store, so each server starts once.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from tests.api.client.faces import opened
from tests.machine import IS_WINDOWS
from tests.system.contract.backends import BACK_END_OF, DIRECTORY, LACKS, SERVER, SHARED

HERE = Path(__file__).parent
# Windows has no cluster, and its tests have no etcd and no PostgreSQL.
FACES = [
    face
    for face, name in BACK_END_OF.items()
    if not IS_WINDOWS or name in (DIRECTORY, SHARED, SERVER)
]
LSM = {"engine": "lsm", "memtable_bytes": 10_000, "blob_bytes": 64}

# The store of the current face. A cached fixture would outlive this folder's tests, and so the
# shared servers: a process of xdist may run other folders' tests, and then return to the same face.
_stores: dict[str, Any] = {}
_open = ExitStack()


@pytest.fixture(scope="package", params=FACES)
def face(request: pytest.FixtureRequest) -> Iterator[str]:
    yield request.param
    _close_store()


@pytest.fixture
def store(face: str, tmp_path_factory: pytest.TempPathFactory) -> Any:
    if face not in _stores:
        options, folder = LSM if face == "DB-lsm" else {}, tmp_path_factory.mktemp("store")
        _stores[face] = _open.enter_context(opened(face.removesuffix("-lsm"), folder, **options))
    return _stores[face]


def _close_store() -> None:
    _stores.clear()
    _open.close()


@pytest.fixture
def db(store: Any) -> Any:
    """An empty keyspace."""
    store.clear()
    for key, _ in list(store.scan(b"marram-locks/")):
        store.delete(key)
    return store


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Function) -> Iterator[None]:
    """Where a test needs what its back end lacks, it passes only by the declared error."""
    lacks = [LACKS[name].errors for mark in item.iter_markers("needs") for name in mark.args]
    back_end = BACK_END_OF[item.callspec.params["face"]] if lacks else ""
    declared = tuple(errors[back_end] for errors in lacks if back_end in errors)
    if not declared:
        return (yield)
    with pytest.raises(declared):
        yield


@pytest.hookimpl(trylast=True)
def pytest_runtest_teardown(nextitem: pytest.Item | None) -> None:
    """The store, and the shared etcd and PostgreSQL, end with this folder's tests."""
    if nextitem is None or HERE not in nextitem.path.parents:
        _close_store()
        for name in ("etcd_server", "postgres_server"):  # loaded by the first face that needs one
            if server := sys.modules.get(f"tests.foreign.{name}"):
                server.end_shared()
