"""Django's own tests of cache backends."""

from __future__ import annotations

import shutil
import sys
import tempfile
from collections.abc import Iterator
from multiprocessing import get_context

import pytest

django = pytest.importorskip("django")

from upstream import sources  # noqa: E402

sys.path.insert(0, str(sources("django") / "tests"))

from asgiref.sync import async_to_sync  # noqa: E402
from django.conf import settings  # noqa: E402

DIRECTORY = tempfile.mkdtemp(prefix="marram-django-")

settings.configure(
    ALLOWED_HOSTS=["testserver"],
    DATABASES={
        name: {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
        for name in ("default", "other")
    },
    DEFAULT_AUTO_FIELD="django.db.models.AutoField",
    INSTALLED_APPS=["cache"],
    SECRET_KEY="of no use",
    USE_TZ=False,
)
django.setup()

from cache.tests import BaseCacheTests, caches_setting_for_tests  # noqa: E402
from django.core.cache import cache  # noqa: E402
from django.test import TestCase, override_settings  # noqa: E402
from django.test.utils import setup_databases, teardown_databases  # noqa: E402

from marram.adapters.django import close_all  # noqa: E402

MARRAM = caches_setting_for_tests(
    BACKEND="marram.adapters.django.MarramCache", LOCATION=f"{DIRECTORY}/cache"
)


@pytest.fixture(scope="module", autouse=True)
def site() -> Iterator[None]:
    """The database that Django's tests read from, and an end for the directory."""
    databases = setup_databases(verbosity=0, interactive=False)
    yield
    teardown_databases(databases, verbosity=0)
    close_all()
    shutil.rmtree(DIRECTORY, ignore_errors=True)


@override_settings(CACHES=MARRAM)
class TestMarramCache(BaseCacheTests, TestCase):
    """All of them, and what is ours alone."""

    def test_a_counter_that_is_missing_is_not_created(self) -> None:
        name = cache._location.view.key(":1:count")
        for count, total in (
            (cache.incr, 4),
            (cache.decr, -2),
            (async_to_sync(cache.aincr), 4),
            (async_to_sync(cache.adecr), -2),
        ):
            cache.set("count", 1, timeout=100)
            assert count("count", 3) == total
            assert 99 < cache._location.db.ttl(name) <= 100  # not the default timeout
            cache.delete("count")
            with pytest.raises(ValueError, match="not found"):
                count("count")
            assert "count" not in cache

    def test_a_process_that_was_forked_goes_on_with_the_same_cache(self) -> None:
        cache.set("visits", 1)
        forked = [get_context("fork").Process(target=cache.incr, args=("visits",)) for _ in "abc"]
        for process in forked:
            process.start()
        for process in forked:
            process.join()
        assert cache.incr("visits") == 5

    def test_integers_are_kept_as_text_and_others_as_the_serializer_says(self) -> None:
        cache.set_many({"one": 1, "true": True})
        view = cache._location.view
        assert view[":1:one"] == b"1"
        assert view[":1:true"] != b"True"
        assert cache.get_many(["one", "true"]) == {"one": 1, "true": True}


class TestAtAUrl(TestMarramCache):
    """The same with signed pickles."""

    @pytest.fixture(autouse=True)
    def _at_the_server(self, server_url: str) -> Iterator[None]:
        caches = caches_setting_for_tests(
            BACKEND="marram.adapters.django.MarramCache", LOCATION=server_url
        )
        with override_settings(CACHES=caches):
            assert cache._signs
            yield
