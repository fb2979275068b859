"""View: one keyspace at its newest state, at one time; what command handlers read.

Owns what "exists" means (a key past its deadline does not) and notes what a reply depends on:
`reads_at`, the position the reply must wait for (design: a reply never reveals what a crash could
undo), and `expired`, the keys found past their deadline, or with such fields, which the caller
removes in the log (store/expiry.py) so that no clock can bring them back.

V1  no method shows a key, nor a field of a hash, whose deadline is at or before `now_ms`.
V2  after any read of an unsettled key, reads_at is at least the position that settles it.

Threading: under the store's lock, or on the one thread that also writes (the server's loop).
"""

from __future__ import annotations

from typing import Any, Final

from marram.foundation.coding.collections import HASH, Hash, first_due_of, remaining
from marram.foundation.coding.entry import (
    TYPE_STRING,
    Entry,
    Stored,
    WrongType,
    entry_of,
    is_expired,
)
from marram.foundation.coding.live import decoded
from marram.foundation.coding.slots import slot_of
from marram.storage.engines.contract import Engine
from marram.storage.engines.memory.engine import MemoryEngine
from marram.storage.engines.memory.space import Space
from marram.storage.store.key_usage import KeyUsage
from marram.storage.store.positions import LogPositions
from marram.storage.store.random_numbers import Random
from marram.storage.store.writer import Writer

_HASH = HASH  # again, which compiled code has without a look-up by name
_LIVE_BYTES: Final = 16 << 20  # of the tables' collections that are kept, as they lie there


class View:
    """One keyspace for the length of a command.

    now_ms: the store's time, which deadlines are of; ahead_ms: how far that is ahead of the wall
    clock, which clients mean (clock.py T4). served: as of Store; ranges show nothing else.
    """

    __slots__ = (
        "_engine",
        "_live",
        "_live_bytes",
        "_memory",
        "_positions",
        "_random",
        "_writer",
        "ahead_ms",
        "expired",
        "keyspace",
        "now_ms",
        "reads_at",
        "served",
    )  # fmt: skip

    def __init__(self, engine: Engine, writer: Writer, keyspace: int, random: Random) -> None:
        """chance: what draw() asks."""
        self._engine = engine
        self._writer = writer
        self._positions: LogPositions = writer.positions
        # HOT: the same again where they are of these types, and None where not: compiled, what is
        # asked of them takes no look-up by name then.
        self._memory: MemoryEngine | None = engine if type(engine) is MemoryEngine else None
        self.keyspace: int = keyspace
        self.now_ms: int = 0
        self.ahead_ms: int = 0
        self.reads_at: int = 0
        self.served: bytes | None = None
        self.expired: list[tuple[int, bytes]] = []
        self._live: dict[tuple[int, bytes], tuple[bytes, Any]] = {}  # collections of tables
        self._live_bytes = 0
        self._random = random

    def begin(self, now_ms: int) -> None:
        """Start a command: the time it runs at, nothing read yet."""
        self.now_ms = now_ms
        self.reads_at = 0
        if self.expired:
            self.expired = []

    # -- points ----------------------------------------------------------------------------------

    def expect(self, requests: list[list[bytes]], at: int) -> int:
        """See Packed: requests that are about to be run, whose second word may be a key."""
        memory = self._memory
        if memory is None:
            return len(requests)
        space: Space = memory.spaces[self.keyspace]
        return space.map.expect(requests, at)

    def string(self, key: bytes) -> bytes | None:
        """The string at `key`, or None where there is none. Raises WrongType."""
        memory = self._memory
        held: Any
        if memory is None:
            held = self._held(key)
        else:  # HOT: nearly always it is there, and a string
            space: Space = memory.spaces[self.keyspace]
            held = space.map.text(key, self.now_ms)
            if held is ...:
                held = space.map.get(key)
        if self._is_unsettled():
            self._note(key)
        usage = self._writer.usage
        if usage is not None and held is not None:
            usage.touch(key)
        if held is None or type(held) is bytes:
            return held
        if self._is_gone(key, held):
            self.expired.append((self.keyspace, key))
            return None
        if held.type != TYPE_STRING:
            raise WrongType
        return held.value  # type: ignore[no-any-return]

    def stored(self, key: bytes) -> Stored | None:
        """What the map holds at `key`: a string without a deadline as its bytes, or an Entry."""
        usage = self._writer.usage
        held = self._stored(key)
        if usage is not None and held is not None:
            usage.touch(key)
        return held

    def _stored(self, key: bytes) -> Stored | None:
        """stored(), which is no use of the key."""
        held = self._held(key)
        if self._is_unsettled():
            self._note(key)
        if held is None or type(held) is bytes:  # HOT: it has no deadline
            return held
        if self._is_gone(key, held):
            self.expired.append((self.keyspace, key))
            return None
        return held

    def _is_gone(self, key: bytes, held: Any) -> bool:
        """Whether its deadline has come, or those of all fields of a hash: nobody may have looked
        since.
        """
        if is_expired(held, self.now_ms):
            return True
        if held.type != _HASH or not 0 < first_due_of(held.value, _HASH) <= self.now_ms:
            return False
        return not remaining(self._live_of(key, held), self.now_ms).count()

    def _live_of(self, key: bytes, held: Entry) -> Any:
        """The collection that a key holds, only to be read."""
        live: Any = held.value
        if type(live) is not bytes:
            return live
        memory = self._memory
        if memory is None:
            return self._thawed(key, held)
        space: Space = memory.spaces[self.keyspace]
        return entry_of(space.thaw(key) or b"")[0]

    def entry(self, key: bytes) -> Entry | None:
        """Value, deadline (ms since 1970, 0 for none) and type at `key`, or None."""
        held = self.stored(key)
        return None if held is None else entry_of(held)

    def peek(self, key: bytes) -> Entry | None:
        """entry(), which is no use of the key: for what tells of keys, and not of values."""
        held = self._stored(key)
        return None if held is None else entry_of(held)

    def collection(self, key: bytes, type_: int) -> Any:
        """The live collection at `key`, only to be read, or None. Raises WrongType."""
        memory = self._memory
        if memory is not None:  # HOT: nearly always it is there, and live
            space: Space = memory.spaces[self.keyspace]
            live = space.map.live(key, type_, self.now_ms)
            if live is not None:
                if self._is_unsettled():
                    self._note(key)
                if self._writer.usage is not None:
                    self._writer.usage.touch(key)
                if type_ == _HASH:
                    fields: Hash = live
                    if fields.deadlines is not None:
                        return self._remaining(key, fields)
                return live
        held = self.stored(key)
        if held is None:
            return None
        if isinstance(held, bytes) or held.type != type_:
            raise WrongType
        live = self._live_of(key, held)
        return live if type_ != _HASH else self._remaining(key, live)

    def _remaining(self, key: bytes, held: Hash) -> Hash:
        """A hash without the fields that are past their deadlines."""
        shown = remaining(held, self.now_ms)
        if shown is not held:
            self.expired.append((self.keyspace, key))
        return shown

    def _thawed(self, key: bytes, held: Entry) -> Any:
        """collection(), of what a table holds; the newest of them are kept."""
        place = self.keyspace, key
        known = self._live.pop(place, (b"", None))
        self._live_bytes += len(held.value) - len(known[0])
        if known[1] is None or known[0] != held.value:
            known = (held.value, decoded(held, held.type, 0))
        self._live[place] = known
        while self._live_bytes > _LIVE_BYTES and len(self._live) > 1:
            oldest = next(iter(self._live))
            self._live_bytes -= len(self._live.pop(oldest)[0])
        return known[1]

    def usage(self) -> KeyUsage:
        """When, or how often, keys are used. The first who asks begins it if no policy needs it."""
        usage: KeyUsage = self._writer.eviction.remember(self._writer)
        usage.tell_time(self.now_ms)
        return usage

    def exists(self, key: bytes) -> bool:
        """Whether the key exists now; no use of it."""
        memory = self._memory
        if memory is None:
            return self._stored(key) is not None
        space: Space = memory.spaces[self.keyspace]  # HOT: without a copy of what it holds
        deadline_ms = space.map.deadline(key)
        is_over = 0 < deadline_ms <= self.now_ms
        if space.hashes is not None and not is_over:
            fields = space.map.live(key, _HASH, self.now_ms)
            is_over = fields is not None and not remaining(fields, self.now_ms).count()
        if self._is_unsettled():
            self._note(key)
        if is_over:
            self.expired.append((self.keyspace, key))
            return False
        return deadline_ms >= 0

    def random_below(self, count: int) -> int:
        """A number in [0, count), each as likely (chance.py)."""
        return self._random.below(count)

    # -- ranges: they depend on every write so far -------------------------------------------------

    def count(self) -> int:
        """Keys held; ones past their deadline count until they are deleted, as in Redis."""
        self._note_all()
        if self.served is None:
            return len(self._engine.spaces[self.keyspace])
        found = 0
        start: bytes | None = b""
        while start is not None:  # a walk, and only while keys move between groups
            keys, start = self.keys(start)
            found += len(keys)
        return found

    def keys(
        self,
        start: bytes = b"",
        stop: bytes | None = None,
        limit: int = 1000,
        *,
        reverse: bool = False,
    ) -> tuple[list[bytes], bytes | None]:
        """One slice of [start, stop) in key order: (existing keys, where the next slice goes on).

        Examines `limit` keys; fewer come back where some are expired. The second value is None at
        the end, else the next start (in reverse: the next stop).
        """
        self._note_all()
        space = self._engine.spaces[self.keyspace]
        if not space.volatile:
            found = space.keys(start, stop, limit, reverse)
            onward = _onward(found[-1], reverse) if len(found) == limit else None
            return self._shown(found), onward
        rows = space.rows(start, stop, limit, reverse)
        found = [key for key, held in rows if not is_expired(held, self.now_ms)]
        return self._shown(found), _onward(rows[-1][0], reverse) if len(rows) == limit else None

    def random_key(self, draw: int) -> bytes | None:
        """A key picked by `draw`, any non-negative integer; None where no key exists."""
        self._note_all()
        space = self._engine.spaces[self.keyspace]
        for attempt in range(100):
            size = len(space)
            if size == 0:
                return None
            try:
                key = space.key_at((draw + attempt) % size)
            except IndexError:  # the last ones were just taken away, having expired
                continue
            if self._shown([key]) and not is_expired(space.get(key) or b"", self.now_ms):
                return key
        # A hundred expired neighbours: look through the whole range for a live one.
        start: bytes | None = b""
        while start is not None:
            found, start = self.keys(start)
            if found:
                return found[draw % len(found)]
        return None

    def at(self, keyspace: int) -> View:
        """The same moment in another keyspace; what it reads counts as read here."""
        return self if keyspace == self.keyspace else _Sibling(self, keyspace)

    # -- private ---------------------------------------------------------------------------------

    def _shown(self, keys: list[bytes]) -> list[bytes]:
        """Those of slots that are served."""
        served = self.served
        return keys if served is None else [key for key in keys if served[slot_of(key)]]

    def _held(self, key: bytes) -> Stored | None:
        if self._memory is None:
            return self._engine.spaces[self.keyspace].get(key)
        space: Space = self._memory.spaces[self.keyspace]
        return space.map.get(key)  # type: ignore[no-any-return]  # HOT: get(), without a call

    def _is_unsettled(self) -> bool:
        return self._positions.committed != self._positions.last

    def _note(self, key: bytes) -> None:
        position = self._positions.committed_at(key)
        if position > self.reads_at:  # noqa: PLR1730 - max() is a call
            self.reads_at = position

    def _note_all(self) -> None:
        if self._is_unsettled():
            self.reads_at = self._positions.last


def _onward(last: bytes, reverse: bool) -> bytes:
    """Where the slice after one that ended with `last` starts (in reverse: stops)."""
    return last if reverse else last + b"\0"


class _Sibling(View):
    """A view of another keyspace that reports its reads to the view it came from."""

    __slots__ = ("_origin",)

    def __init__(self, origin: View, keyspace: int) -> None:
        self._origin = origin
        view = self._origin
        super().__init__(view._engine, view._writer, keyspace, view._random)
        self.now_ms = origin.now_ms
        self.ahead_ms = origin.ahead_ms
        self.served = origin.served
        self.expired = origin.expired

    def _note(self, key: bytes) -> None:
        self._origin._note(key)

    def _note_all(self) -> None:
        self._origin._note_all()
