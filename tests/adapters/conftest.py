"""One store for all adapters."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

import marram
from tests.server.serving import serving


@pytest.fixture(scope="session")
def directory(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Where all adapters have their data: an owner for each test would take long to start."""
    return tmp_path_factory.mktemp("adapters") / "store"


@pytest.fixture(scope="session")
def db(directory: Path) -> Iterator[marram.RemoteDB]:
    """What is in there; as long as this is open, so is the owner."""
    with marram.open(directory, shared=True) as opened:
        yield opened


@pytest.fixture
def place(directory: Path, db: marram.RemoteDB) -> str:
    """The directory, empty."""
    db.clear()
    return str(directory)


@pytest.fixture(scope="session")
def server_url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """A server for all adapters."""
    with serving(tmp_path_factory.mktemp("server"), durability="none") as running:
        yield "marram://{}:{}".format(*running.address())
