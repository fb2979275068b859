"""At a URL, the caches unpickle nothing that the program has not signed."""

from __future__ import annotations

import asyncio
import json
import pickle
import subprocess
import time
from collections.abc import Callable, Iterator
from datetime import date
from http import HTTPMethod, HTTPStatus
from types import SimpleNamespace
from typing import Any

import pytest

for _library in ("django", "dogpile.cache", "requests_cache", "requests_mock"):
    pytest.importorskip(_library)

import requests_mock  # noqa: E402
from django.conf import LazySettings  # noqa: E402
from django.core.exceptions import ImproperlyConfigured  # noqa: E402
from dogpile.cache import make_region, register_backend  # noqa: E402
from dogpile.cache.api import NO_VALUE  # noqa: E402
from requests_cache import CachedSession, safe_pickle_serializer  # noqa: E402

import marram  # noqa: E402
from marram.adapters import django, requests_cache  # noqa: E402
from tests.system.upgrade.releases import NEW, Release, released  # noqa: E402

register_backend("marram", "marram.adapters.dogpile", "MarramBackend")

SECRET = "sixteen or more characters"
PAGE = "mock://site/page"

unpickled: list[str] = []


def note_unpickling() -> str:
    unpickled.append("noted")
    return "foreign"


class Foreign:
    """Its pickle notes that it is loaded."""

    def __reduce__(self) -> Any:
        return note_unpickling, ()


@pytest.fixture
def store(server_url: str) -> Iterator[Any]:
    """The server's keys, of which there are none at first."""
    with marram.connect(server_url) as db:
        db.clear()
        unpickled.clear()
        yield db


@pytest.fixture(autouse=True)
def settings(monkeypatch: pytest.MonkeyPatch) -> LazySettings:
    """Settings for this test alone: other files configure those of the process."""
    own = LazySettings()
    own.configure(SECRET_KEY=SECRET)
    monkeypatch.setattr(django, "settings", own)
    return own


def region_at(url: str, **arguments: Any) -> Any:
    return make_region().configure("marram", arguments={"url": url, **arguments})


def session_at(place: str, status: int = 200, **options: Any) -> CachedSession:
    mock = requests_mock.Adapter()
    mock.register_uri(requests_mock.ANY, PAGE, content=b"page \xff", status_code=status)
    session = CachedSession(backend=requests_cache.MarramCache(place, **options))
    session.mount("mock://", mock)
    return session


def in_django(place: str) -> tuple[Callable[[], object], ...]:
    cache = django.MarramCache(place, {})
    reads = lambda: cache.get("k"), lambda: cache.get_many(["k"]), lambda: "k" in cache
    return lambda: cache.set("k", "own"), *reads


def in_dogpile(place: str, **arguments: Any) -> tuple[Callable[[], object], ...]:
    region = region_at(place, **arguments)
    reads = lambda: region.get("k"), lambda: region.get_multi(["k"])[0]
    return lambda: region.set("k", "own"), *reads


def in_requests(place: str) -> tuple[Callable[[], object], ...]:
    session = session_at(place)
    reads = lambda: any(session.cache.responses.values()), lambda: session.cache.urls()
    return lambda: session.get(PAGE), *reads, lambda: session.get(PAGE).from_cache


CACHES = {
    "django": in_django,
    "dogpile": in_dogpile,
    "dogpile with a key": lambda place: in_dogpile(place, pickle_key=SECRET),
    "requests-cache": in_requests,
}


def replace_by_foreign_pickle(db: Any, keeps_own: bool = False) -> None:
    """Replace the only value. keeps_own: the cache's own bytes follow the pickle."""
    ((key, own),) = db.scan()
    metadata = json.dumps({"ct": time.time(), "v": 2}).encode() + b"|"
    start = metadata if key.startswith(b"dogpile/") else b""
    db.put(key, start + pickle.dumps(Foreign()) + (own if keeps_own else b""))


@pytest.mark.parametrize("keeps_own", [False, True])
@pytest.mark.parametrize("name", CACHES)
def test_a_foreign_pickle_at_a_url_is_a_miss(name, keeps_own, store, server_url):
    write, *reads = CACHES[name](server_url)
    write()
    assert all(read() for read in reads)
    replace_by_foreign_pickle(store, keeps_own)
    assert not any(read() for read in reads)
    assert unpickled == []
    write()
    assert all(read() for read in reads)


@pytest.mark.parametrize("name", ["django", "dogpile", "requests-cache"])
def test_a_directory_still_holds_any_pickle(name, place, db):
    write, read, *_ = CACHES[name](place)
    write()
    replace_by_foreign_pickle(db)
    unpickled.clear()
    assert read()
    assert unpickled == ["noted"]


@pytest.mark.parametrize("name", ["django", "dogpile with a key"])
def test_a_signed_value_that_is_copied_from_another_key_is_a_miss(name, store, server_url):
    _, *reads = CACHES[name](server_url)
    django.MarramCache(server_url, {}).set("other", "value")
    region_at(server_url, pickle_key=SECRET).set("other", "value")
    for key, value in list(store.scan()):
        store.put(key.replace(b"other", b"k"), value)
    assert not any(read() for read in reads)


# -- Django ----------------------------------------------------------------------------------------


def test_django_accepts_the_fallbacks_of_the_secret_key(store, server_url, settings):
    cache = django.MarramCache(server_url, {})
    cache.set_many({"old": "value", "rewritten": "value"})
    settings.SECRET_KEY, settings.SECRET_KEY_FALLBACKS = "the next key", [SECRET]
    cache.set("rewritten", cache.get("old"))
    settings.SECRET_KEY_FALLBACKS = []
    assert cache.get_many(["old", "rewritten"]) == {"rewritten": "value"}


def test_django_without_a_secret_key_names_the_way_out(store, server_url, settings):
    settings.SECRET_KEY = ""
    with pytest.raises(ImproperlyConfigured, match='set one, or give the cache the option "seria'):
        django.MarramCache(server_url, {}).set("k", "value")
    unsigned = {"serializer": "django.core.cache.backends.redis.RedisSerializer"}
    assert django.MarramCache(server_url, {"OPTIONS": unsigned}).get_or_set("k", "own") == "own"


def test_django_replaces_an_unsigned_value_unless_it_may_be_a_lock(store, server_url):
    cache = django.MarramCache(server_url, {})
    for key, ttl in {"lock": 100, "lasting": None, "page": 100, "async-page": 100}.items():
        cache._location.view.put(f":1:{key}", pickle.dumps(Foreign()), ttl)

    assert [cache.add("lock", "own"), cache.add("lasting", "own")] == [False, True]
    assert cache.get_or_set("page", "own") == "own"
    assert asyncio.run(cache.aget_or_set("async-page", "own")) == "own"

    stored = ["lasting", "page", "async-page"]
    assert (cache.get_many(["lock", *stored]), unpickled) == (dict.fromkeys(stored, "own"), [])


# -- dogpile.cache and requests-cache --------------------------------------------------------------


def test_dogpile_refuses_an_object_at_a_url_and_each_way_out_stores_it(store, server_url):
    value, region = SimpleNamespace(name="ada"), region_at(server_url)
    with pytest.raises(marram.InvalidType, match=r"SimpleNamespace.*pickle_key.*serializer"):
        region.get_or_create("k", lambda: value)
    assert region.get("k") is NO_VALUE
    trusting = make_region(serializer=pickle.dumps, deserializer=pickle.loads)
    trusting.configure("marram", arguments={"url": server_url})
    for way_out in (region_at(server_url, pickle_key=SECRET), trusting):
        way_out.set_multi({"k": value})
        assert way_out.get("k") == value
    assert region_at(server_url, pickle_key=SECRET.upper()).get("k") is NO_VALUE


def test_dogpile_keeps_the_types_of_plain_data(store, server_url):
    value, region = {(1, "|"): [date(2027, 1, 1), {b"|"}, None]}, region_at(server_url)
    region.set("k", value)
    assert region.get("k") == value


@pytest.mark.parametrize("secret", [None, "", "x" * 15, 10**20])
def test_dogpile_refuses_a_pickle_key_that_is_no_secret(secret):
    with pytest.raises(marram.InvalidArgument, match="at least 16"):
        region_at("marram://127.0.0.1:1", pickle_key=secret)


def test_requests_cache_stores_what_requests_accepts(store, server_url):
    session = session_at(server_url, HTTPStatus.OK)
    headers = {"X-Bytes": b"text", "X-Subclass": HTTPMethod.GET}
    _, again = (session.request(HTTPMethod.GET, PAGE, headers=headers) for _ in range(2))
    assert (again.from_cache, again.status_code, again.content) == (True, 200, b"page \xff")


def test_requests_cache_refuses_an_object_at_a_url_and_the_way_out_stores_it(store, server_url):
    value = SimpleNamespace(name="ada")
    with pytest.raises(marram.InvalidType, match="safe_pickle_serializer"):
        requests_cache.MarramDict(server_url)["k"] = value
    signed = requests_cache.MarramDict(server_url, serializer=safe_pickle_serializer(SECRET))
    signed["k"] = value
    assert signed["k"].name == "ada"


# -- beside the last release -----------------------------------------------------------------------

_SITE = """
import json, sys
from django.conf import settings
cache = {"BACKEND": "marram.adapters.django.MarramCache", "LOCATION": sys.argv[1]}
settings.configure(SECRET_KEY="secret", CACHES={"default": cache | json.loads(sys.argv[2])})
from django.contrib.sessions.backends.cache import SessionStore
from django.core.cache import cache
session = SessionStore(sys.argv[3] or None)
session["visits"] = session.get("visits", 0) + 1
session.save()
cache.add("count", 0)
print(session.session_key, session["visits"], cache.incr("count"))
"""

_CACHES = """
import sys, requests_cache, requests_mock
from dogpile.cache import make_region, register_backend
from marram.adapters.requests_cache import MarramCache
register_backend("marram", "marram.adapters.dogpile", "MarramBackend")
region = make_region().configure("marram", arguments={"url": sys.argv[1]})
mock = requests_mock.Adapter()
mock.register_uri("GET", "mock://site/", text=sys.argv[2])
session = requests_cache.CachedSession(backend=MarramCache(sys.argv[1]))
session.mount("mock://", mock)
print(*region.get_or_create("k", lambda: (sys.argv[2],)), session.get("mock://site/").text)
"""


def printed(release: Release, program: str, *arguments: str) -> list[str]:
    command = [release.python, "-c", program, *arguments]
    return subprocess.check_output(command, env=release.environment(), text=True).split()


def test_the_documented_step_keeps_sessions_through_a_rolling_deploy(store, server_url):
    def visit(release: Release, key: str, **settings: bool) -> list[str]:
        return printed(release, _SITE, server_url, json.dumps(settings), key)

    key, left_alone = visit(released(), "")[0], visit(released(), "")[0]
    assert visit(NEW, key, ACCEPT_UNSIGNED=True) == [key, "2", "3"]
    assert visit(released(), key, ACCEPT_UNSIGNED=True) == [key, "3", "4"]
    assert visit(NEW, key, ACCEPT_UNSIGNED=True) == [key, "4", "5"]
    assert visit(NEW, key) == [key, "5", "6"]
    assert visit(NEW, left_alone)[1] == "1"


def test_the_last_release_reads_our_plain_values_and_we_replace_its_pickles(store, server_url):
    assert printed(released(), _CACHES, server_url, "old") == ["old", "old"]
    assert printed(NEW, _CACHES, server_url, "new") == ["new", "new"]
    assert printed(released(), _CACHES, server_url, "later") == ["new", "new"]
    assert len(store) == 2
