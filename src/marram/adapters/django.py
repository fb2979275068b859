"""Django's cache: CACHES = {"default": {"BACKEND": "marram.adapters.django.MarramCache", ...}}.

    LOCATION    a directory, or marram://host:port
    OPTIONS     serializer, as in Django's own Redis backend: the path of a class with dumps() and
                loads(). MAX_ENTRIES and CULL_FREQUENCY; without MAX_ENTRIES nothing is culled.
                All others go to marram.open(), or to marram.connect().
    ACCEPT_UNSIGNED   True: at a URL, also load pickles without a valid signature

Values are pickled by default, because Django applications cache arbitrary objects. At a URL each
pickle is signed with SECRET_KEY, and a value without a valid signature counts as missing. Write
access to a directory allows running code in the processes that read it, as with Django's own
backends. Integers are stored as unsigned text, so that incr() can add to them.

* add() sets the value and its deadline atomically, so it can serve as a lock.
* incr() is atomic, and raises ValueError if the key is missing. A counter that has just expired is
  not created again, which would leave it without a deadline.

Threading: any thread. Django creates a cache object for each thread, so all caches of a process
that have the same settings share one handle, which lives as long as the process.
"""

from __future__ import annotations

import atexit
import logging
import math
import os
import re
from collections.abc import Iterable, Mapping
from functools import cache
from typing import Any, Final

from asgiref.sync import sync_to_async
from django.conf import settings
from django.core.cache.backends.base import DEFAULT_TIMEOUT, BaseCache
from django.core.cache.backends.redis import RedisSerializer
from django.core.exceptions import ImproperlyConfigured
from django.utils.encoding import force_bytes
from django.utils.module_loading import import_string

import marram
from marram.adapters._pickles import Signer
from marram.adapters.location import Location

PREFIX = "django-cache/"

_INTEGER: Final = re.compile(rb"-?[0-9]{1,4300}")  # int() refuses more digits
_MISSING: Final = object()


class MarramCache(BaseCache):
    """A cache in a directory that all processes of the site share, or on a server."""

    def __init__(self, location: str, params: dict[str, Any]) -> None:
        """Django calls this with LOCATION and the rest of the cache's settings."""
        super().__init__(params)
        options = dict(params.get("OPTIONS", {}))
        limits = {"MAX_ENTRIES", "CULL_FREQUENCY"} & options.keys()
        if "MAX_ENTRIES" not in limits and "max_entries" not in params:
            self._max_entries = math.inf
        for name in limits:
            del options[name]
        self._signs = "://" in os.fspath(location) and "serializer" not in options
        # This setting is not in OPTIONS, where a process of the last release would refuse it.
        self._accepts_unsigned = params.get("ACCEPT_UNSIGNED", False) is True
        serializer = options.pop("serializer", RedisSerializer)
        if isinstance(serializer, str):
            serializer = import_string(serializer)
        self._serializer = serializer() if callable(serializer) else serializer
        self._location = Location._lasting(location, PREFIX, **options)

    def get(self, key: str, default: Any = None, version: int | None = None) -> Any:
        name = self.make_and_validate_key(key, version=version)
        found = self._trusted(name, self._location.view.get(name))
        return default if found is None else self._serializer.loads(found)

    def get_many(self, keys: Iterable[str], version: int | None = None) -> dict[str, Any]:
        names = {self.make_and_validate_key(key, version=version): key for key in keys}
        values = map(self._trusted, names, self._location.view.get_many(names))
        return {
            key: self._serializer.loads(value)
            for key, value in zip(names.values(), values, strict=True)
            if value is not None
        }

    def get_or_set(
        self, key: str, default: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> Any:
        if self._signs:
            if (found := self.get(key, _MISSING, version)) is not _MISSING:
                return found
            self._delete_untrusted(self.make_and_validate_key(key, version=version))
        return super().get_or_set(key, default, timeout, version)

    async def aget_or_set(
        self, key: str, default: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> Any:
        if self._signs:
            if (found := await self.aget(key, _MISSING, version)) is not _MISSING:
                return found
            name = self.make_and_validate_key(key, version=version)
            await sync_to_async(self._delete_untrusted)(name)
        return await super().aget_or_set(key, default, timeout, version)

    def set(
        self, key: str, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> None:
        self.set_many({key: value}, timeout, version)

    def set_many(
        self, data: Mapping[str, Any], timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> list[str]:
        values = {self.make_and_validate_key(key, version=version): data[key] for key in data}
        pairs = [(name, self._dumps(name, value)) for name, value in values.items()]
        ttl = self.get_backend_timeout(timeout)
        if ttl == 0:
            self._location.delete_many(key for key, _ in pairs)
        else:
            self._cull()
            self._location.view.put_many(pairs, ttl)
        return []

    def add(
        self, key: str, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> bool:
        name = self.make_and_validate_key(key, version=version)
        data, ttl = self._dumps(name, value), self.get_backend_timeout(timeout)
        view = self._location.view

        def put_if_missing(transaction: marram.Transaction) -> bool:
            part = view.on(transaction)
            if part.get(name) is not None:
                return False
            if ttl != 0:
                part.put(name, data, ttl)
            return True

        # An untrusted value with a timeout stays, because it may be the lock of a process that has
        # another SECRET_KEY or release. Without a timeout it would block its key for ever.
        is_free = self._delete_untrusted(name, spares_ttl=True) if self._signs else name not in view
        if not is_free:
            return False
        self._cull()
        return self._location.db.run(put_if_missing)

    def touch(self, key: str, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        name = self._location.view.key(self.make_and_validate_key(key, version=version))
        db, ttl = self._location.db, self.get_backend_timeout(timeout)
        if ttl is None:
            return db.persist(name) or name in db
        return db.expire(name, ttl) if ttl else db.delete(name)

    def incr(self, key: str, delta: int = 1, version: int | None = None) -> int:
        name = self._location.view.key(self.make_and_validate_key(key, version=version))
        try:
            return self._location.db.increment(name, delta, create=False)
        except marram.NotFound:
            raise ValueError(f"Key '{key}' not found") from None
        except marram.InvalidArgument as error:
            raise TypeError(f"{key!r} cannot be incremented: {error}") from error

    async def aincr(self, key: str, delta: int = 1, version: int | None = None) -> int:
        # Django's default reads and writes back, which loses increments and resets the timeout.
        return await sync_to_async(self.incr)(key, delta, version)

    def delete(self, key: str, version: int | None = None) -> bool:
        return self._location.view.delete(self.make_and_validate_key(key, version=version))

    def delete_many(self, keys: Iterable[str], version: int | None = None) -> None:
        self._location.delete_many(self.make_and_validate_key(key, version=version) for key in keys)

    def has_key(self, key: str, version: int | None = None) -> bool:
        name, view = self.make_and_validate_key(key, version=version), self._location.view
        return self._trusted(name, view.get(name)) is not None if self._signs else name in view

    def clear(self) -> None:
        self._location.view.clear()

    def _dumps(self, name: str, value: Any) -> bytes:
        data = self._serializer.dumps(value)
        if not isinstance(data, bytes):
            return str(data).encode()
        return _signer().signed(name, data) if self._signs else data

    def _trusted(self, name: str, stored: bytes | None) -> bytes | None:
        """Return the stored bytes that the serializer may load; None if there are none."""
        if stored is None or not self._signs or _INTEGER.fullmatch(stored):
            return stored
        data = _signer().verified(name, stored)
        if data is None and self._accepts_unsigned:
            return stored
        if data is None:
            _log_untrusted_once()
        return data

    def _delete_untrusted(self, name: str, *, spares_ttl: bool = False) -> bool:
        """Delete a value that counts as missing, and return whether the key is free now."""
        db, view = self._location.db, self._location.view
        if (stored := view.get(name)) is None:
            return True
        if self._trusted(name, stored) is not None:
            return False
        try:
            if spares_ttl and view.ttl(name) is not None:
                return False
        except marram.NotFound:
            return True
        return db.compare_and_set(view.key(name), stored, None)

    def get_backend_timeout(self, timeout: Any = DEFAULT_TIMEOUT) -> float | None:
        """Return the seconds that a value is kept: 0 for not at all, None for ever."""
        if timeout == DEFAULT_TIMEOUT:
            timeout = self.default_timeout
        return None if timeout is None else max(0.0, timeout)

    def _cull(self) -> None:
        """At MAX_ENTRIES, delete one key in CULL_FREQUENCY (Django's default: one in three)."""
        # Counting the whole store is cheap, and gives an upper bound on this cache's count.
        if self._max_entries == math.inf or len(self._location.db) < self._max_entries:
            return
        keys = list(self._location.view)
        if len(keys) >= self._max_entries:
            self._location.delete_many(keys[:: self._cull_frequency or 1])


def _signer() -> Signer:
    """Return a Signer for the site's secret keys, which a test may override at any time."""
    try:
        return Signer(*map(force_bytes, [settings.SECRET_KEY, *settings.SECRET_KEY_FALLBACKS]))
    except ImproperlyConfigured as error:
        raise ImproperlyConfigured(
            "a cache at a URL cannot sign its pickles without a SECRET_KEY: set one, or give the "
            'cache the option "serializer"'
        ) from error


@cache
def _log_untrusted_once() -> None:
    logging.getLogger("marram.adapters").warning(
        "the cache ignores values that were not signed with SECRET_KEY or one of "
        "SECRET_KEY_FALLBACKS. All processes that share a cache need the same SECRET_KEY"
    )


def close_all() -> None:
    """Release the caches' handles, and close those that nothing else uses.

    A cache reopens its handle at its next use.
    """
    Location._close_lasting(PREFIX)


atexit.register(close_all)
