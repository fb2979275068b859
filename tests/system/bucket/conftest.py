"""Tests against a real object store, SeaweedFS: `make test-bucket`."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from benchmarks.kit.seaweed import seaweed


@pytest.fixture(scope="session", autouse=True)
def object_store(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    with seaweed(tmp_path_factory.mktemp("seaweed")):
        yield
