"""One contract for all handles: each test that takes `db` runs on every face of backends.py.

The tests are ordered by face, and all tests of a face share its store, so each server starts once.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.api.client.faces import opened
from tests.contract.backends import BACK_END_OF, DIRECTORY, LACKS, SERVER, SHARED
from tests.system import IS_WINDOWS

HERE = Path(__file__).parent
# Windows has no cluster, and its tests have no etcd and no PostgreSQL.
FACES = [
    face
    for face, name in BACK_END_OF.items()
    if not IS_WINDOWS or name in (DIRECTORY, SHARED, SERVER)
]
LSM = {"engine": "lsm", "memtable_bytes": 10_000, "blob_bytes": 64}


@pytest.fixture(scope="package", params=FACES)
def face(request: pytest.FixtureRequest) -> str:
    return request.param


@pytest.fixture(scope="package")
def store(face: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Any]:
    options = LSM if face == "DB-lsm" else {}
    with opened(face.removesuffix("-lsm"), tmp_path_factory.mktemp("store"), **options) as db:
        yield db


@pytest.fixture
def db(store: Any) -> Any:
    """An empty keyspace."""
    store.clear()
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
    """The shared etcd and PostgreSQL end with this folder's tests."""
    if nextitem is None or HERE not in nextitem.path.parents:
        for name in ("etcd_server", "postgres_server"):  # loaded by the first face that needs one
            if server := sys.modules.get(f"tests.foreign.{name}"):
                server.end_shared()
