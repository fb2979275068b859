"""The methods on a single key, for every handle that talks to a server.

Each method is declared here once, with its signature, its docstring and the commands that it sends.
AsyncRemoteDB inherits them, and RemoteDB gets a generated copy (blocking.py). The handle on etcd
implements some of them itself, and refuses the others by name (foreign/handle.py).

To add a method to all handles, write it here and in the embedded DB (embedded/db.py), with the same
arguments. Then run `python tools/generate.py`. Await nothing but self._send(): the generated copy
can then run without coroutines.

Not here: get(), put() and delete(), and the methods on many keys or on the server (aio.py).
Threading: as the handle that inherits the methods.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Awaitable
from typing import Any, TypeVar

from marram.api.client import calls
from marram.api.client.ack_levels import Acks, acked
from marram.api.client.calls import (
    Call,
    checked_key,
    checked_value,
    read_bool,
    read_int,
    read_value,
)
from marram.api.client.elements import in_one_step
from marram.api.handles.counting import added, check_step
from marram.errors import InvalidArgument, NotFound, ServerError
from marram.foundation.arguments import MISSING, NOT_GIVEN, Duration, expiry_ms
from marram.foundation.protocol.replies import Reply

T = TypeVar("T")


class AsyncKeyMethods(ABC):
    """The methods on a single key, in terms of _send()."""

    __slots__ = ()

    @abstractmethod
    def _send(self, call: Call[T]) -> Awaitable[T]:
        """Send the commands of a call, and return the value that it reads from the replies."""

    async def compare_and_set(
        self,
        key: bytes,
        expected: bytes | None,
        new: bytes | None,
        *,
        ttl: Duration | None = None,
        keep_ttl: bool = False,
        acks: int | Acks = 0,
    ) -> bool:
        """Set `key` to `new` if its value is `expected`, atomically; return whether it was.

        expected: None means that the key must be missing.
        new: None deletes the key.
        ttl, keep_ttl: as for put(). Without either, the new value has no time to live.
        acks: as for put().
        """
        call = calls.compare_and_set(key, expected, new, calls.expiry_words(ttl, keep_ttl))
        return await self._send(acked(call, acks))

    async def increment(
        self, key: bytes, by: int = 1, *, ttl: Duration | None = None, create: bool = True
    ) -> int:
        """Add `by` to the integer that `key` stores as text, atomically; return the sum.

        ttl: the time to live of a key that this call creates. An existing key keeps its own.

        A missing key counts as 0, or raises NotFound with create=False.
        Raises InvalidArgument if the value is not an integer, or the sum does not fit in 64 bits.
        """
        name = checked_key(key)

        def read_sum(replies: list[Reply]) -> int:
            try:
                return read_int(replies[-1:])
            except ServerError as error:
                if error.code != "ERR":
                    raise
                raise InvalidArgument(f"{name!r}: {str(error).partition(' ')[2]}") from None

        incrby = (b"INCRBY", name, b"%d" % check_step(by))
        expiry = calls.expiry_words(ttl)
        if create:
            call = Call([incrby], read_sum, writes=True, key=name)
            if expiry:  # INCRBY can't fail if SET has created the key
                call = in_one_step(
                    call._replace(commands=[(b"SET", name, b"0", b"NX", *expiry), incrby])
                )
            return await self._send(call)
        while True:  # INCRBY would create the key: replace the value, if it is still the one read
            seen = await self._send(calls.get(name, None))
            if seen is None:
                raise NotFound(repr(key))
            total = added(seen, by)
            if await self._send(calls.compare_and_set(name, seen, b"%d" % total, [b"KEEPTTL"])):
                return total

    async def ttl(self, key: bytes) -> float | None:
        """Return the seconds until `key` expires, or None if it has no time to live.

        Raises NotFound if the key is missing.
        """
        key = checked_key(key)
        left_ms = await self._send(Call([(b"PTTL", key)], read_int, key=key))
        if left_ms == -2:
            raise NotFound(repr(key))
        return None if left_ms == -1 else left_ms / 1000

    async def expire(
        self, key: bytes, seconds: Duration = NOT_GIVEN, *, ttl: Duration = NOT_GIVEN
    ) -> bool:
        """Make `key` expire in `ttl` seconds, or now for 0; return whether the key exists.

        seconds: another name of `ttl`.
        """
        left_ms = expiry_ms(ttl, seconds)
        key = checked_key(key)
        command = (b"PEXPIRE", key, b"%d" % left_ms)
        return await self._send(Call([command], read_bool, writes=True, key=key))

    async def persist(self, key: bytes) -> bool:
        """Remove the time to live of `key`; return whether it had one."""
        key = checked_key(key)
        return await self._send(Call([(b"PERSIST", key)], read_bool, writes=True, key=key))

    async def pop(self, key: bytes, default: Any = MISSING) -> bytes | Any:
        """Delete `key` and return its value, atomically.

        If the key is missing, return `default`, or raise NotFound if no default is given.
        """
        key = checked_key(key)
        value = await self._send(Call([(b"GETDEL", key)], read_value, writes=True, key=key))
        if value is not None:
            return value
        if default is MISSING:
            raise NotFound(repr(key))
        return default

    async def setdefault(self, key: bytes, default: bytes = b"") -> bytes:
        """Set `key` to `default` if it is missing, atomically; return the key's value."""
        key, default = checked_key(key), checked_value(default)
        command = (b"SET", key, default, b"NX", b"GET")
        value = await self._send(Call([command], read_value, writes=True, key=key))
        return default if value is None else value
