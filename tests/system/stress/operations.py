"""The operations of a writer, and what each must do to a plain dict.

Each operation is a method of `Step`. It draws its arguments, applies itself to `state`, and returns
the arguments and the expected answer. A face (handles.py, wires.py) has a method of the same name,
which takes these arguments. Every operation is atomic, so after a crash it has happened or not.
"""

from __future__ import annotations

from dataclasses import dataclass
from random import Random
from typing import Any, NamedTuple

TIMED_FIELD = b"f0"
"""The one field of hashes that gets a time to live."""

_FILLS = ((20, 1500), (20, 1500), (1200, 8), (2, 40_000))
"""(keys, bytes of a value) of one fill: a large value or batch has to evict many small keys."""


class Entry(NamedTuple):
    """A key's value: bytes, a dict, a list or a set. It is replaced, and never changed."""

    kind: str
    value: Any
    expires: bool = False
    field_expires: bool = False


State = dict[bytes, Entry]
Drawn = tuple[tuple[Any, ...], Any]

COLLECTIONS = {
    "hash_update",
    "hash_delete",
    "hash_expire",
    "list_extend",
    "list_pop",
    "list_trim",
    "set_update",
    "set_delete",
    "zset_update",
    "zset_pop",
    "read",
}
REDIS_ONLY = {"append", "set_range", "rename", "copy", "stream_add", "stream_read"}
OPERATIONS = sorted(
    COLLECTIONS
    | REDIS_ONLY
    | {
        "put",
        "get",
        "get_many",
        "delete",
        "pop",
        "put_many",
        "batch",
        "delete_range",
        "transaction",
        "exclusive",
        "compare_and_set",
        "commit_if",
        "increment",
        "expire",
        "persist",
        "brief",
        "scan",
        "count",
        "hold",
        "fill",
        "jobs",
        "lock",
        "conflict",
        "abandon",
    }
)
ONLY_FREE = {"get", "get_many", "scan", "count", "read", "hold", "delete", "pop", "delete_range"}
"""Those that must work in a store that has reached `max_bytes`."""


@dataclass(frozen=True)
class Shape:
    """The keys of a writer, and the sizes that it draws from."""

    prefix: bytes
    keys: list[bytes]
    value_sizes: tuple[int, ...]
    counts: tuple[int, ...]
    has_ttls: bool
    fill_max: int


class Step:
    """One operation of a writer."""

    def __init__(self, shape: Shape, random: Random, state: State) -> None:
        self.state = dict(state)
        self._shape = shape
        self._random = random

    # -- strings -----------------------------------------------------------------------------------

    def put(self) -> Drawn:
        key, value, expires = self._key(), self._value(), self._expires()
        self.state[key] = Entry("string", value, expires)
        return (key, value, expires), None

    def get(self) -> Drawn:
        key = self._key("string")
        return (key,), self._of(key)

    def get_many(self) -> Drawn:
        keys = [self._key("string") for _ in range(self._random.randint(1, 12))]
        return (keys,), [self._of(key) for key in keys]

    def delete(self) -> Drawn:
        key = self._key()
        self.state.pop(key, None)
        return (key,), None

    def pop(self) -> Drawn:
        key = self._key("string")
        value = self._of(key)
        self.state.pop(key, None)
        return (key,), value

    def put_many(self) -> Drawn:
        count, first = self._random.choice(self._shape.counts), self._random.randrange(50)
        keys = [b"%bm%05d" % (self._shape.prefix, first + number) for number in range(count)]
        items = {key: self._element(count) for key in self._random.sample(keys, count)}
        self._write(items)
        return (items,), None

    def batch(self) -> Drawn:
        writes = self._writes()
        self._write(writes)
        return (writes,), None

    def delete_range(self) -> Drawn:
        start, stop = self._range()
        self.state = {key: entry for key, entry in self.state.items() if not start <= key < stop}
        return (start, stop), None

    def transaction(self) -> Drawn:
        """Reads a key, writes, and scans what it has written."""
        key, writes, (start, stop) = self._key("string"), self._writes(), self._range()
        value = self._of(key)
        self._write(writes)
        return (key, writes, start, stop), (value, self._rows(start, stop)[:20])

    exclusive = transaction

    def conflict(self) -> Drawn:
        """Changes a key that an open transaction has read, which then cannot commit."""
        key, value = self._key("string"), self._random.randbytes(12)
        self._write({key: value})
        return (key, value, self._writes()), True

    def abandon(self) -> Drawn:
        """Leaves a batch or a transaction by an exception."""
        return (self._random.random() < 0.5, self._writes()), None

    def compare_and_set(self) -> Drawn:
        key, new = self._key("string"), self._value()
        expected = self._of(key) if self._random.random() < 0.7 else b"not this"
        holds = expected == self._of(key)
        self._write({key: new} if holds else {})
        return (key, expected, new), holds

    def commit_if(self) -> Drawn:
        key, writes = self._key("string"), self._writes()
        expected = self._of(key) if self._random.random() < 0.7 else b"not this"
        holds = expected == self._of(key)
        self._write(writes if holds else {})
        return (key, expected, writes), holds

    def increment(self) -> Drawn:
        key, by = self._shape.prefix + b"counter", self._random.randint(-5, 1000)
        total = int(self._of(key) or 0) + by
        self._change(key, "string", b"%d" % total)
        return (key, by), total

    def append(self) -> Drawn:
        key, more = self._key("string"), self._value() or b"+"
        self._change(key, "string", (self._of(key) or b"") + more)
        return (key, more), len(self._of(key))

    def set_range(self) -> Drawn:
        key, offset, part = self._key("string"), self._random.randrange(300), self._value() or b"+"
        old = (self._of(key) or b"").ljust(offset, b"\0")
        self._change(key, "string", old[:offset] + part + old[offset + len(part) :])
        return (key, offset, part), len(self._of(key))

    def scan(self) -> Drawn:
        (start, stop), reverse = self._range(), self._random.random() < 0.4
        limit = self._random.choice((1, 7, 100, 1000))
        return (start, stop, reverse, limit), self._rows(start, stop, reverse)[:limit]

    def count(self) -> Drawn:
        start, stop = self._range()
        return (start, stop), sum(start <= key < stop for key in self.state)

    def hold(self) -> Drawn:
        """Checks that the last snapshot shows what it showed at first, and takes another."""
        prefix = self._shape.prefix
        return (prefix,), self._rows(prefix, prefix + b"\xff\xff")

    # -- keys of any type --------------------------------------------------------------------------

    def expire(self) -> Drawn:
        key = self._key()
        if key in self.state:
            self.state[key] = self.state[key]._replace(expires=True)
        return (key,), key in self.state

    def persist(self) -> Drawn:
        key = self._key()
        expired = key in self.state and self.state[key].expires
        if expired:
            self.state[key] = self.state[key]._replace(expires=False)
        return (key,), expired

    def brief(self) -> Drawn:
        """Puts a key that expires at once, and waits until it has."""
        key = self._key()
        self.state.pop(key, None)
        return (key, self._value()), None

    def rename(self) -> Drawn:
        source, target = self._key(), self._key()
        if source not in self.state:
            return (source, target), False
        self.state[target] = self.state.pop(source)
        return (source, target), True

    def copy(self) -> Drawn:
        """By DUMP and RESTORE."""
        source, target = self._key(), self._key()
        if source in self.state:
            self.state[target] = self.state[source]._replace(expires=False)
        return (source, target), source in self.state

    # -- collections -------------------------------------------------------------------------------

    def read(self) -> Drawn:
        kind = self._random.choice(("hash", "list", "set", "zset"))
        key = self._key(kind)
        return (key, kind), self._of(key)

    def hash_update(self) -> Drawn:
        key, names = self._key("hash"), self._names()
        items = {name: self._element(len(names)) for name in names}
        self._change(key, "hash", (self._of(key) or {}) | items, TIMED_FIELD in items)
        return (key, items), None

    def hash_delete(self) -> Drawn:
        key, names = self._key("hash"), self._names()
        old = self._of(key) or {}
        new = {name: old[name] for name in old.keys() - names}
        self._change(key, "hash", new, TIMED_FIELD in names)
        return (key, names), len(old) - len(new)

    def hash_expire(self) -> Drawn:
        key = self._key("hash")
        exists = TIMED_FIELD in (self._of(key) or {})
        if exists:
            self.state[key] = self.state[key]._replace(field_expires=True)
        return (key,), exists

    def list_extend(self) -> Drawn:
        key, count, at_head = self._key("list"), len(self._names()), self._random.random() < 0.5
        values, old = [self._element(count) for _ in range(count)], self._of(key) or []
        self._change(key, "list", values[::-1] + old if at_head else old + values)
        return (key, values, at_head), None

    def list_pop(self) -> Drawn:
        key, at_head = self._key("list"), self._random.random() < 0.5
        old = self._of(key) or [None]
        self._change(key, "list", old[1:] if at_head else old[:-1])
        return (key, at_head), old[0 if at_head else -1]

    def list_trim(self) -> Drawn:
        key, start = self._key("list"), self._random.randrange(4)
        stop = start + self._random.choice(self._shape.counts)
        self._change(key, "list", (self._of(key) or [])[start:stop])
        return (key, start, stop), None

    def set_update(self) -> Drawn:
        key, names = self._key("set"), self._names()
        old = self._of(key) or set()
        self._change(key, "set", old.union(names))
        return (key, names), len(set(names) - old)

    def set_delete(self) -> Drawn:
        key, names = self._key("set"), self._names()
        old = self._of(key) or set()
        self._change(key, "set", old.difference(names))
        return (key, names), len(old.intersection(names))

    def zset_update(self) -> Drawn:
        key = self._key("zset")
        scores = {name: self._random.randint(-40, 40) / 4 for name in self._names()}
        self._change(key, "zset", (self._of(key) or {}) | scores)
        return (key, scores), None

    def zset_pop(self) -> Drawn:
        key = self._key("zset")
        scores = dict(self._of(key) or {})
        lowest = min(scores, key=lambda name: (scores[name], name), default=None)
        scores.pop(lowest, None)
        self._change(key, "zset", scores)
        return (key,), lowest

    def stream_add(self) -> Drawn:
        key, value = self._key("stream"), self._element(1)
        old = self._of(key) or []
        last = old[-1][0] if old else 0
        number = last + self._random.choice((1, max(1, (2**64 - last) // 16 * 9)))
        self._change(key, "stream", [*old, (number, value)])
        return (key, number, value), None

    def stream_read(self) -> Drawn:
        key = self._key("stream")
        return (key,), self._of(key) or []

    # -- operations that check themselves, on keys that no model has -------------------------------

    def fill(self) -> Drawn:
        """Puts keys that may be evicted, and finds each whole or not at all."""
        count, size = self._random.choice(_FILLS)
        count = min(count, self._shape.fill_max)
        first, value = self._random.randrange(10_000), self._random.randbytes(size)
        keys = [b"cache/%b%d" % (self._shape.prefix, first + n) for n in range(count)]
        return (keys, value), True

    def jobs(self) -> Drawn:
        """Puts jobs into a new queue, as far as they fit, and takes each once."""
        count, size = self._random.choice((1, 5, 12)), self._random.choice((10, 300, 3000))
        return (f"queue-{self._random.getrandbits(64)}", count, size), True

    def lock(self) -> Drawn:
        """Takes a new lock, and cannot take it again."""
        return (f"lock-{self._random.getrandbits(64)}",), True

    # -- drawing, and the model --------------------------------------------------------------------

    def _key(self, kind: str = "") -> bytes:
        """A key that is missing or of this kind; mostly one that exists."""
        keys = self._random.sample(self._shape.keys, min(20, len(self._shape.keys)))
        present = [key for key in keys if key in self.state and kind in ("", self.state[key].kind)]
        missing = [key for key in keys if key not in self.state]
        fitting = (self._random.random() < 0.7 and present) or missing or present
        return fitting[0] if fitting else self._shape.prefix + b"only " + kind.encode()

    def _value(self) -> bytes:
        return self._bytes(self._random.choice(self._shape.value_sizes))

    def _element(self, count: int) -> bytes:
        """One of so many values."""
        return self._value() if count < 3 else self._bytes(self._random.choice((0, 8, 30, 200)))

    def _bytes(self, size: int) -> bytes:
        size = self._random.randint(size * 3 // 4, size * 5 // 4)
        if self._random.random() < 0.5:
            return self._random.randbytes(size)
        text = f'{self._random.random()} "é\\\n'.encode()
        return (text * (size // len(text) + 1))[:size]

    def _names(self) -> list[bytes]:
        count, first = self._random.choice(self._shape.counts), self._random.choice((0, 0, 1, 9))
        return [b"f%d" % number for number in range(first, first + count)]

    def _expires(self) -> bool:
        return self._shape.has_ttls and self._random.random() < 0.2

    def _range(self) -> tuple[bytes, bytes]:
        prefix = self._shape.prefix
        if self._random.random() < 0.15:
            return prefix, prefix + b"\xff\xff"
        many = b"%bm%05d" % (prefix, self._random.randrange(100))
        start, stop = sorted(self._random.sample([*self._shape.keys[:6], many, prefix + b"n"], 2))
        return start, stop

    def _writes(self) -> dict[bytes, bytes | None]:
        return {
            self._key(): self._value() if self._random.random() < 0.7 else None
            for _ in range(self._random.randint(1, 6))
        }

    def _of(self, key: bytes) -> Any:
        return self.state[key].value if key in self.state else None

    def _rows(self, start: bytes, stop: bytes, reverse: bool = False) -> list[tuple[bytes, bytes]]:
        found = (key for key, e in self.state.items() if start <= key < stop and e.kind == "string")
        return [(key, self._of(key)) for key in sorted(found, reverse=reverse)]

    def _write(self, writes: dict[bytes, Any]) -> None:
        for key, value in writes.items():
            if value is None:
                self.state.pop(key, None)
            else:
                self.state[key] = Entry("string", value)

    def _change(self, key: bytes, kind: str, value: Any, resets_field: bool = False) -> None:
        """Change a value, and keep its time to live. An empty collection does not exist."""
        old = self.state.pop(key, Entry(kind, None))
        if value:
            self.state[key] = Entry(
                kind, value, old.expires, old.field_expires and not resets_field
            )
