"""The methods on a single key, for every handle that talks to a server.

Each method is declared here once, with its signature, its docstring and the commands that it sends.
AsyncRemoteDB inherits them, and RemoteDB gets a generated copy (blocking.py). The handle on etcd
implements some of them itself, and refuses the others by name (foreign/aio.py).

To add a method to all handles, write it here and in the embedded DB (embedded/db.py), with the same
arguments. Then run `python tools/generate.py`. Await nothing but self.call(): the generated copy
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
    MISSING,
    Call,
    checked_key,
    checked_value,
    read_bool,
    read_int,
    read_value,
)
from marram.api.recipes.counting import added, check_step
from marram.errors import InvalidArgument, NotFound, ServerError
from marram.foundation.arguments import check_seconds, to_bytes
from marram.foundation.protocol.replies import Reply

T = TypeVar("T")


class AsyncKeyMethods(ABC):
    """The methods on a single key, in terms of call()."""

    __slots__ = ()

    @abstractmethod
    def call(self, call: Call[T]) -> Awaitable[T]:
        """Send the commands of a call, and return the value that it reads from the replies."""

    async def compare_and_set(
        self, key: bytes, expected: bytes | None, new: bytes | None, *, acks: int | Acks = 0
    ) -> bool:
        """Set `key` to `new` if its value is `expected`, atomically; return whether it was.

        expected: None means that the key must be missing.
        new: None deletes the key. A new value has no time to live.
        acks: as for put().
        """
        key = checked_key(key)
        command = [b"COMMITIF", b"1", key]
        if expected is None:
            command.append(b"IFNX")
        else:
            command += (b"IFEQ", to_bytes(expected, "expected value"))
        if new is not None:
            command += (b"1", b"PUT", key, checked_value(new), b"0")
        elif expected is None:
            command.append(b"0")
        else:
            command += (b"1", b"DEL", key)
        return await self.call(acked(Call([command], read_bool, writes=True, key=key), acks))

    async def increment(self, key: bytes, by: int = 1, *, create: bool = True) -> int:
        """Add `by` to the integer that `key` stores as text, atomically; return the sum.

        A missing key counts as 0, or raises NotFound with create=False. The time to live is kept.
        Raises InvalidArgument if the value is not an integer, or the sum does not fit in 64 bits.
        """
        name = checked_key(key)

        def read_sum(replies: list[Reply]) -> int:
            try:
                return read_int(replies)
            except ServerError as error:
                if error.code != "ERR":
                    raise
                raise InvalidArgument(f"{name!r}: {str(error).partition(' ')[2]}") from None

        incrby = (b"INCRBY", name, b"%d" % check_step(by))
        if create:
            return await self.call(Call([incrby], read_sum, writes=True, key=name))
        while True:  # INCRBY would create the key: replace the value, if it is still the one read
            seen = await self.call(calls.get(name, None))
            if seen is None:
                raise NotFound(repr(key))
            total = added(seen, by)
            cas = (b"CAS", name, seen, b"%d" % total, b"KEEPTTL")
            if await self.call(Call([cas], read_bool, writes=True, key=name)):
                return total

    async def ttl(self, key: bytes) -> float | None:
        """Return the seconds until `key` expires, or None if it has no time to live.

        Raises NotFound if the key is missing.
        """
        key = checked_key(key)
        left_ms = await self.call(Call([(b"PTTL", key)], read_int, key=key))
        if left_ms == -2:
            raise NotFound(repr(key))
        return None if left_ms == -1 else left_ms / 1000

    async def expire(self, key: bytes, seconds: float) -> bool:
        """Make `key` expire in `seconds`; return whether the key exists."""
        left_ms = check_seconds(seconds, "seconds")
        key = checked_key(key)
        command = (b"PEXPIRE", key, b"%d" % left_ms)
        return await self.call(Call([command], read_bool, writes=True, key=key))

    async def persist(self, key: bytes) -> bool:
        """Remove the time to live of `key`; return whether it had one."""
        key = checked_key(key)
        return await self.call(Call([(b"PERSIST", key)], read_bool, writes=True, key=key))

    async def pop(self, key: bytes, default: Any = MISSING) -> bytes | Any:
        """Delete `key` and return its value, atomically.

        If the key is missing, return `default`, or raise NotFound if no default is given.
        """
        key = checked_key(key)
        value = await self.call(Call([(b"GETDEL", key)], read_value, writes=True, key=key))
        if value is not None:
            return value
        if default is MISSING:
            raise NotFound(repr(key))
        return default

    async def setdefault(self, key: bytes, default: bytes = b"") -> bytes:
        """Set `key` to `default` if it is missing, atomically; return the key's value."""
        key, default = checked_key(key), checked_value(default)
        command = (b"SET", key, default, b"NX", b"GET")
        value = await self.call(Call([command], read_value, writes=True, key=key))
        return default if value is None else value
