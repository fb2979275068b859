"""dogpile.cache: make_region().configure("marram", arguments={"directory": "cache"}).

    directory          or url, for marram://host:port
    expiration_time    seconds until a value is deleted; None for never. Make it longer than the
                       region's, after which a value is only stale.
    distributed_lock   True: only one of all processes computes a missing value
    lock_timeout       seconds until the lock of a process that died is free (30)
    pickle_key         a secret that signs the values, so that pickle is safe at a URL too

All other arguments go to marram.open(), or to marram.connect(). The region's serializer encodes the
values. Its default is pickle; but at a URL without a pickle_key, only plain data is stored. A value
that is not plain there, or that lacks its signature, counts as missing.

Threading: any thread may use a backend; threads share a mutex, and one may release it for another.
"""

from __future__ import annotations

import os
from collections import deque
from collections.abc import Iterable, Mapping
from typing import Any, Final

from dogpile.cache.api import NO_VALUE, BytesBackend, CacheMutex, CantDeserializeException

from marram import InvalidArgument, Lock
from marram.adapters._pickles import Signer, dump_plain, load_plain
from marram.adapters.location import Location

PREFIX = "dogpile/"

_SECRET_MIN: Final = 16
_YEAR_S: Final = 365 * 86_400.0
_WAY_OUT: Final = (
    'Add a secret "pickle_key" to the arguments of configure() for signed pickles, or give '
    "make_region() a serializer and a deserializer"
)


class MarramBackend(BytesBackend):
    """A region's values, in a directory that processes share or on a server."""

    def __init__(self, arguments: dict[str, Any]) -> None:
        """arguments: those of the region's configure(); this module's docstring lists them."""
        options = dict(arguments)
        place = options.pop("url", None) or options.pop("directory")
        self._ttl = options.pop("expiration_time", None)
        self._is_locking = options.pop("distributed_lock", False)
        self._lock_s = options.pop("lock_timeout", 30.0)
        self._signer: Signer | None = None
        if "pickle_key" in options:
            secret = options.pop("pickle_key")
            if not isinstance(secret, bytes | str) or len(secret) < _SECRET_MIN:
                raise InvalidArgument(
                    f"pickle_key must be a secret of at least {_SECRET_MIN} bytes or characters"
                )
            self._signer = Signer(secret)
        elif "://" in os.fspath(place):
            self.serializer, self.deserializer = _dump, _load
        self._location = Location(place, PREFIX, **options)

    def get_mutex(self, key: str) -> CacheMutex | None:
        return MarramMutex(self._location, key, self._lock_s) if self._is_locking else None

    def get_serialized(self, key: str) -> Any:
        return self._trusted(key, self._location.view.get(key))

    def get_serialized_multi(self, keys: Iterable[str]) -> list[Any]:
        wanted = list(keys)
        return list(map(self._trusted, wanted, self._location.view.get_many(wanted)))

    def set_serialized(self, key: str, value: bytes) -> None:
        self._location.view.put(key, self._signed(key, value), self._ttl)

    def set_serialized_multi(self, mapping: Mapping[str, bytes]) -> None:
        values = {key: self._signed(key, value) for key, value in mapping.items()}
        self._location.view.put_many(values, self._ttl)

    def delete(self, key: str) -> None:
        self._location.view.delete(key)

    def delete_multi(self, keys: Iterable[str]) -> None:
        self._location.delete_many(keys)

    def _signed(self, key: str, value: bytes) -> bytes:
        return value if self._signer is None else self._signer.signed(key, value)

    def _trusted(self, key: str, stored: bytes | None) -> object:
        """Return the stored bytes that the region may load, or NO_VALUE."""
        if stored is not None and self._signer is not None:
            stored = self._signer.verified(key, stored)
        return NO_VALUE if stored is None else stored


def _dump(value: object) -> bytes:
    return dump_plain(value, _WAY_OUT)


def _load(data: bytes) -> object:
    try:
        return load_plain(data)
    except ValueError as error:
        raise CantDeserializeException(str(error)) from error


class MarramMutex(CacheMutex):
    """A lock across processes. A waiter is woken as soon as it is free."""

    def __init__(self, location: Location, key: str, ttl: float) -> None:
        """Use get_mutex() of a backend."""
        self._location = location
        self._name = PREFIX + key
        self._ttl = ttl
        # This deque has several locks if one has expired unnoticed, and another thread has then
        # acquired the mutex.
        self._held: deque[Lock] = deque()

    def acquire(self, wait: bool = True) -> bool:
        lock = self._location.db.lock(self._name, self._ttl)
        # A thread that has handed the mutex to an async_creation_runner may wait for it again. The
        # lock refuses that wait unless it has a limit.
        if not lock.acquire(_YEAR_S if wait else 0.0):
            return False
        self._held.append(lock)
        return True

    def release(self) -> None:
        # Release the oldest lock, whichever thread calls. The valid lock is thus released last.
        self._held.popleft().release()

    def locked(self) -> bool:
        # The only way to find out whether another holder has the lock is to take it briefly.
        if self._held or not self.acquire(wait=False):
            return True
        self.release()
        return False
