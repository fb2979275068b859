"""The primitives of a handle on a server that need only single calls, for asyncio.

Threads use the generated version of this module, key_calls.py. It needs no coroutine, which saves a
tenth of a call's time.

Not here: the primitives that involve several shards or a snapshot (aio_server.py).
Threading: as the handle.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, TypeVar

from marram.api.client import calls
from marram.api.client.ack_levels import acked
from marram.api.client.aio_remote import AsyncRemoteDB
from marram.api.client.calls import Call, read_bool, read_int, read_value
from marram.api.client.conditional import commit_if_call
from marram.api.client.elements import in_one_step
from marram.api.client.leader import at_primary
from marram.api.client.near_cache import Unknown
from marram.api.client.refresh import refresh_if_due
from marram.api.client.router import Transport
from marram.api.client.step_calls import is_declined, may_ask, step_call
from marram.api.handles.acks import Acks
from marram.api.handles.bypasses import OPEN, check_write, note_read
from marram.api.handles.conditional import Outcome, Values
from marram.api.handles.counting import added
from marram.api.handles.writes import KEEP_TTL
from marram.commands.call import BeforeWrite
from marram.errors import Error, InvalidArgument, NotFound, ServerError
from marram.foundation.arguments import Duration, to_bytes
from marram.foundation.coding.position import Position
from marram.foundation.protocol.replies import Reply

if TYPE_CHECKING:
    from marram.commands.steps import Argument, Result, Step

T = TypeVar("T")


class AsyncKeyCalls(AsyncRemoteDB):
    """The methods on single keys. Each builds a Call, and runs it with _send().

    The subclass sets `_home` to the transport of the shard that the handle has reached first.
    """

    __slots__ = ()
    _home: Transport

    async def get(
        self, key: bytes, default: Any = None, *, at_least: Position | None = None
    ) -> Any:
        if OPEN:
            note_read(self, key)
        near, key = self._home.near, to_bytes(key, "key")
        if not key:
            # The empty key is always missing. A server would refuse it.
            self._check_open()
            return default
        if near is None or at_least is not None:
            return await self._send_read(calls.get(key, default), at_least)
        found = near.get(key)
        if isinstance(found, Unknown):
            found = await self._send(near.asked(key))
        return default if found is None else found

    async def put(
        self,
        key: bytes,
        value: bytes,
        ttl: Duration | None = None,
        *,
        keep_ttl: bool = False,
        acks: int | Acks = 0,
    ) -> None:
        check_write(self)
        call = acked(calls.put(key, value, ttl, keep_ttl), acks)
        near = self._home.near
        if near is not None and ttl is None and not keep_ttl:
            call = near.writing(call, [(call.commands[-1][1], call.commands[-1][2])])
        await self._send(call)

    async def delete(self, key: bytes, *, acks: int | Acks = 0) -> bool:
        check_write(self)
        return await self._send(acked(calls.delete(key), acks))

    async def ping(self) -> None:
        await self._send(calls.ping())

    async def follow(self, host: str, port: int) -> None:
        self._home.shards.check_names_one("follow")
        await self._send(calls.follow(host, port))

    def cached(self, key: bytes) -> bytes | None:
        near, key = self._home.near, to_bytes(key, "key")
        found = None if near is None else near.get(key)
        return found if isinstance(found, bytes) else None

    async def _get_before_write(self, key: bytes) -> bytes | None:
        if self._home.shards.names_standalones:
            value: bytes | None = await self._send(at_primary(calls.get(key, None)))
            return value
        return await super()._get_before_write(key)

    async def _find_primary(self) -> None:
        if self._home.shards.names_standalones:
            await self._send(at_primary(calls.ping()))

    async def _compare_and_set(
        self, key: bytes, expected: bytes | None, new: bytes | None, ttl_ms: int, acks: Acks | None
    ) -> bool:
        return await self._send(acked(calls.compare_and_set(key, expected, new, ttl_ms), acks))

    async def _commit_if(
        self,
        expected: Values,
        writes: Values,
        add: Mapping[bytes, int] | None,
        ttl_ms: int,
        timeout_s: float,
        acks: Acks | None,
    ) -> Outcome:
        wait = calls.lock_wait(timeout_s, self._home.timeout_s)
        ttl = b"+%d" % ttl_ms if ttl_ms else b"0"
        call = commit_if_call(expected, writes, add, wait, self._home.near, ttl)
        return await self._send(acked(call, acks))

    async def _increment(self, key: bytes, by: int, ttl_ms: int, create: bool) -> int | None:
        def read_sum(replies: list[Reply]) -> int:
            try:
                return read_int(replies[-1:])
            except ServerError as error:
                if error.code != "ERR":
                    raise
                raise InvalidArgument(f"{key!r}: {str(error).partition(' ')[2]}") from None

        if create:
            call = Call([(b"INCRBY", key, b"%d" % by)], read_sum, writes=True, key=key)
            if ttl_ms:
                # SET NX gives a new key its time to live. INCRBY cannot fail on that key, so an
                # error leaves no key behind.
                first = (b"SET", key, b"0", b"NX", *calls.expiry_words(ttl_ms))
                call = in_one_step(call._replace(commands=[first, *call.commands]))
            return await self._send(call)
        # INCRBY would create a missing key, so use compare-and-set instead.
        while (seen := await self._get_before_write(key)) is not None:
            total = added(seen, by)
            if await self._compare_and_set(key, seen, b"%d" % total, KEEP_TTL, None):
                return total
        return None

    async def _pop(self, key: bytes) -> bytes | None:
        return await self._send(Call([(b"GETDEL", key)], read_value, writes=True, key=key))

    async def _setdefault(self, key: bytes, default: bytes) -> bytes:
        command = (b"SET", key, default, b"NX", b"GET")
        value = await self._send(Call([command], read_value, writes=True, key=key))
        return default if value is None else value

    async def _ttl(self, key: bytes) -> float | None:
        left_ms = await self._send(Call([(b"PTTL", key)], read_int, key=key))
        if left_ms == -2:
            raise NotFound(repr(key))
        return None if left_ms == -1 else left_ms / 1000

    async def _expire(self, key: bytes, ttl_ms: int) -> bool:
        command = (b"PEXPIRE", key, b"%d" % ttl_ms)
        return await self._send(Call([command], read_bool, writes=True, key=key))

    async def _persist(self, key: bytes) -> bool:
        return await self._send(Call([(b"PERSIST", key)], read_bool, writes=True, key=key))

    async def _run(self, call: Call[T], /) -> T:
        sent = in_one_step(call)
        if call.writes:
            check_write(self)
        elif isinstance(call, BeforeWrite) and self._home.shards.names_standalones:
            sent = at_primary(sent)
        return await self._send(sent)

    async def _step(
        self, step: Step, root: bytes, args: Sequence[Argument], now_ms: int, wait_ms: int
    ) -> Result | None:
        home = self._home
        if not may_ask(home.shards):
            return None
        wait_ms = wait_ms and min(wait_ms, home.shards.park_ms(home.timeout_s))
        try:
            found = await self._send(step_call(step, root, args, now_ms, wait_ms))
        except Error as error:
            if is_declined(error, step, home.shards):
                return None
            raise
        if step.writes and isinstance(found, list) and any(found):
            refresh_if_due(home.shards, root)
        return found
