"""requests-cache's tests of storages and of whole caches, with a server of their own."""

from __future__ import annotations

import os
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

pytest.importorskip("requests_cache")
requests_mock = pytest.importorskip("requests_mock")
pytest.importorskip("pytest_httpbin")

from requests_cache import CachedSession  # noqa: E402
from upstream import UpstreamTests  # noqa: E402

os.environ["USE_PYTEST_HTTPBIN"] = "true"
UPSTREAM = UpstreamTests("requests-cache")
with UPSTREAM:
    from tests.integration.base_cache_test import BaseCacheTest
    from tests.integration.base_storage_test import BaseStorageTest

    from tests.conftest import httpbin_wrapper  # noqa: F401 - a fixture

from marram.adapters.requests_cache import MarramCache, MarramDict  # noqa: E402

PLACE = "TEST_CACHE_DIRECTORY"
"""The variable that names the directory, also for processes that are not forked."""


@pytest.fixture(scope="module", autouse=True)
def upstream(directory: Any, db: Any) -> Iterator[None]:
    """Its processes import their functions by name, and its set-up takes no fixtures."""
    with UPSTREAM, pytest.MonkeyPatch.context() as patch:
        patch.setenv(PLACE, str(directory))
        yield


class TestStorage(BaseStorageTest):
    storage_class = MarramDict

    def init_cache(self, cache_name: str = "", **how: Any) -> MarramDict:
        return super().init_cache(os.environ[PLACE], **how)


class TestCache(BaseCacheTest):
    backend_class = MarramCache

    def init_session(self, cache_name: str = "", **how: Any) -> Any:
        return super().init_session(os.environ[PLACE], **how)


class TestCacheAtAUrl(TestCache):
    @pytest.fixture(autouse=True)
    def _at_the_server(self, server_url: str, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setenv(PLACE, server_url)


def test_threads_that_close_their_sessions_share_a_cache(tmp_path: Path) -> None:
    cache = MarramCache(tmp_path / "cache", options={"durability": "none"})
    mock = requests_mock.Adapter()
    mock.register_uri("GET", requests_mock.ANY, text="page")

    def fetch(number: int) -> str:
        with CachedSession(backend=cache) as session:
            session.mount("mock://", mock)
            return session.get(f"mock://site/{number}").text

    with ThreadPoolExecutor(4) as pool:
        assert list(pool.map(fetch, range(60))) == ["page"] * 60
    assert len(cache.responses) == 60
    cache.close()
