"""Cache: diskcache's methods on items.

`retry` says what a write does while another thread has a transaction. With True it waits without a
limit; with False it raises Timeout after the cache's timeout. Operators such as cache[key] = value
always wait. A read waits for a transaction only if it has to record the access, for statistics or
for LRU or LFU eviction. The timeout also limits the wait for an unresponsive process that owns the
store.

An item that is damaged, or that the cache does not allow (policy.py), is a miss for get(), with a
warning, so that the program computes it again. pop() and pull() raise instead, and keep it.

Not here: get(), set(), add() and incr() (key_methods.py); the settings (settings.py).
Threading: any thread, and any process. A cache may be pickled, and used after fork().
"""

from __future__ import annotations

import errno
import warnings
from collections.abc import Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from marram.api.codecs.plain import NotAllowed
from marram.diskcache.culling import EVICTED, EXPIRED, HANDS
from marram.diskcache.ends import Order, Queue
from marram.diskcache.holders import is_any_running
from marram.diskcache.items import (
    COUNT,
    EXPIRY,
    ITEMS,
    KEY_AT,
    ORDER,
    Change,
    Item,
    after,
    expiry_key,
    item_key,
    item_of,
    stored_key,
    tag_prefix,
)
from marram.diskcache.key_methods import (
    HITS,
    MISSES,
    KeyMethods,
    abandon,
    cull_after,
    expiry,
    live_item,
    load,
    new_item,
    replace,
    shaped,
)
from marram.diskcache.names import (
    ENOVAL,
    NO_EVICTION,
    Timeout,
)
from marram.diskcache.rows import CONFLICT, Rows, Transaction
from marram.errors import InvalidType

if TYPE_CHECKING:
    from marram.diskcache.memo import Decorator

# How many items clear(), evict() and expire() delete in one transaction.
_PAGE_ITEMS: Final = 100
_CULL_ITEMS: Final = 10


class Info(NamedTuple):
    """A cache's statistics, for all processes. hits and misses count while stats() is enabled."""

    items: int
    volume: int
    hits: int
    misses: int
    expired: int
    evicted: int


class Cache(KeyMethods):
    """A cache in a directory that threads and processes share.

    >>> with Cache() as cache:
    ...     cache.set(("user", 7), {"roles": {"admin"}}, expire=60, tag="users")
    ...     cache["user", 7]
    True
    {'roles': {'admin'}}
    """

    # -- reading -----------------------------------------------------------------------------------

    def get_many(self, keys: Iterable[Any], default: Any = None, retry: bool = False) -> list[Any]:
        """Like get() for each key, in one call. The values may not be a consistent snapshot."""
        ats, values = self._keys_of(keys), []
        found: list[tuple[bytes, Item | None]] = []
        for at, row in zip(ats, self._rows.get_many(ats), strict=True):
            try:
                _, item, value = load(self._rows, self._disk, at, row, False, bool)
            except NotAllowed as error:
                self._skip(error)
                item = None
            found.append((at, item))
            values.append(default if item is None else value)
        self._record_uses(found, retry)
        return values

    def read(self, key: Any, retry: bool = False) -> Any:
        """Like get() with read=True, but raise KeyError for a missing key."""
        file = self.get(key, default=ENOVAL, read=True, retry=retry)
        if file is ENOVAL:
            raise KeyError(key)
        return file

    def __contains__(self, key: Any) -> bool:
        return live_item(self._rows.get(self._key(key))) is not None

    def __len__(self) -> int:
        """The number of items, including expired ones that are not deleted yet."""
        return self._rows.number(COUNT)

    def __iter__(self) -> Iterator[Any]:
        """The keys in the order of insertion, without those that are added from now on."""
        return self._in_order(reverse=False)

    def __reversed__(self) -> Iterator[Any]:
        return self._in_order(reverse=True)

    def iterkeys(self, reverse: bool = False) -> Iterator[Any]:
        """Yield the keys in sorted order: numbers, text, bytes, and then all others."""
        rows = self._rows.walk(ITEMS, after(ITEMS), reverse=reverse)
        return self._decoded_keys((at, item_of(row).spelling) for at, row in rows)

    # -- writing -----------------------------------------------------------------------------------

    def set_many(
        self,
        items: Mapping[Any, Any] | Iterable[tuple[Any, Any]],
        expire: float | None = None,
        tag: Any = None,
        retry: bool = False,
    ) -> bool:
        """Like set() for each key and value, in one atomic commit."""
        rows = self._rows
        new: dict[bytes, Item] = {}

        def attempt(_: bool) -> Any:
            change = Change()
            for at, row in zip(new, rows.get_many(list(new)), strict=True):
                replace(self, change, at, row, new[at])
            return rows.commit(change, retry) or CONFLICT

        try:
            for key, value in items.items() if isinstance(items, Mapping) else items:
                at, item = new_item(self, key, value, expire, False, tag)
                if at in new:
                    rows.discard(new[at].filename)
                new[at] = item
            rows.repeat(attempt, retry)
        except Exception as error:
            abandon(rows, new.values(), error)
            raise
        cull_after(self, len(new))
        return True

    def touch(self, key: Any, expire: float | None = None, retry: bool = False) -> bool:
        """Make `key` expire in `expire` seconds, or never; return whether it exists."""
        rows, at = self._rows, self._key(key)

        def attempt(_: bool) -> Any:
            row = rows.get(at)
            item, change = live_item(row), Change()
            if item is None:
                return False
            item.expires_s = expiry(expire)
            change.put(at, row, item)
            return rows.commit(change, retry) or CONFLICT

        return bool(rows.repeat(attempt, retry))

    def decr(self, key: Any, delta: Any = 1, default: Any = 0, retry: bool = False) -> Any:
        """Like incr(), but subtract."""
        return self.incr(key, -delta, default, retry)

    def transact(self, retry: bool = False) -> Transaction:
        """`with cache.transact():` keeps other writers out, and commits all changes at its end.

        After an exception nothing is written. Readers go on, and see none of the changes before the
        end. Blocks may be nested. If the process dies, other writers go on at once.
        """
        return self._transact(retry)

    def memoize(
        self,
        name: str | None = None,
        typed: bool = False,
        expire: float | None = None,
        tag: Any = None,
        ignore: Iterable[int | str] = (),
    ) -> Decorator:
        """`@cache.memoize()` caches the results of a function.

        Concurrent calls of a coroutine function compute a missing result only once.

        name: the first part of each key; by default the function's full name.
        typed: make the types of the arguments part of the key.
        expire, tag: as for set(). ignore: the positions and names of arguments to leave out.
        """
        from marram.diskcache.memo import memoizer

        def find(key: Any) -> Any:
            return self.get(key, default=ENOVAL, retry=True)

        def save(key: Any, result: Any) -> None:
            self.set(key, result, expire, tag=tag, retry=True)

        is_kept = expire is None or expire > 0
        return memoizer(name, typed, ignore, find, save if is_kept else None, self._place_of_claim)

    # -- deleting ----------------------------------------------------------------------------------

    def pop(
        self,
        key: Any,
        default: Any = None,
        expire_time: bool = False,
        tag: bool = False,
        retry: bool = False,
    ) -> Any:
        """Like get(), and delete the key, atomically."""
        rows, at = self._rows, self._key(key)

        def attempt(_: bool) -> Any:
            row, item, value = load(rows, self._disk, at, rows.get(at), False, bool)
            if row is None or item is None:
                return shaped(default, None, expire_time, tag)
            change = Change()
            change.delete(at, row)
            is_deleted = rows.commit(change, retry)
            return shaped(value, item, expire_time, tag) if is_deleted else CONFLICT

        return rows.repeat(attempt, retry)

    def delete(self, key: Any, retry: bool = False) -> bool:
        """Delete `key`; return whether it existed."""
        return self.delete_many([key], retry) == 1

    def __delitem__(self, key: Any, retry: bool = True) -> None:
        if not self.delete_many([key], retry):
            raise KeyError(key)

    def delete_many(self, keys: Iterable[Any], retry: bool = False) -> int:
        """Delete keys in one atomic commit; return how many existed."""
        rows, ats = self._rows, list(dict.fromkeys(self._keys_of(keys)))

        def attempt(_: bool) -> Any:
            change = Change()
            for at, row in zip(ats, rows.get_many(ats), strict=True):
                if row is not None and live_item(row) is not None:
                    change.delete(at, row)
            is_done = not change.writes or rows.commit(change, retry)
            return len(change.expected) if is_done else CONFLICT

        return int(rows.repeat(attempt, retry))

    def clear(self, retry: bool = False) -> int:
        """Delete all items, a hundred at a time, and return their number.

        A Lock, RLock or BoundedSemaphore stays if a running process holds it.
        If this raises Timeout, its args[0] is the number of items deleted so far.
        """
        return self._delete_listed(ORDER, after(ORDER), KEY_AT, retry)

    def evict(self, tag: Any, retry: bool = False) -> int:
        """Like clear(), for the items with a tag."""
        if tag is None:
            return 0
        prefix = tag_prefix(tag)
        return self._delete_listed(prefix, after(prefix), len(prefix), retry)

    def expire(self, now: float | None = None, retry: bool = False) -> int:
        """Like clear(), for the items that have expired. now: in seconds since 1970."""
        stop = expiry_key(now or expiry(0) or 0)
        return self._delete_listed(EXPIRY, stop, KEY_AT, retry, EXPIRED)

    def cull(self, retry: bool = False) -> int:
        """Like expire(), and then evict items until the cache is within its size_limit."""
        count, policy = Cache.expire(self, retry=retry), self.eviction_policy
        restarts = 0
        try:
            while policy != NO_EVICTION and self.volume() > self.size_limit * self.shards:
                with self._transact(retry):
                    evicted = self._culler.evict(policy, _CULL_ITEMS)
                    count += evicted
                    restarts = 0 if evicted else restarts + (self._rows.get(HANDS) is None)
                    # A whole round without an eviction means that at most held locks are left.
                    if restarts > 1:
                        break
        except Timeout:
            raise Timeout(count) from None
        return count

    # -- queues ------------------------------------------------------------------------------------

    def push(
        self,
        value: Any,
        prefix: str | None = None,
        side: str = "back",
        expire: float | None = None,
        read: bool = False,
        tag: Any = None,
        retry: bool = False,
    ) -> Any:
        """Add a value to the "back" or the "front" of a queue; return its key.

        prefix: the queue's name. The keys are integers without one, and else "prefix-integer".
        """
        rows, expires_s = self._rows, expiry(expire)
        queue = Queue(rows, prefix, side)
        new = Item(b"", b"", expires_s, tag, None, *self._disk.store(value, read))

        def attempt(_: bool) -> Any:
            change = Change()
            new.number = new.stamp = rows.stamp()
            key = queue.push(change, new)
            return key if rows.commit(change, retry) else CONFLICT

        try:
            rows.keep(new.filename)
            pushed = rows.repeat(attempt, retry)
        except Exception as error:
            abandon(rows, [new], error)
            raise
        cull_after(self, 1)
        return pushed

    def pull(
        self,
        prefix: str | None = None,
        default: Any = (None, None),
        side: str = "front",
        expire_time: bool = False,
        tag: bool = False,
        retry: bool = False,
    ) -> Any:
        """Remove and return a queue's (key, value) at one side, or `default` if it is empty."""
        at, item, value = self._end(Queue(self._rows, prefix, side), retry, takes=True)
        pair = default if item is None else (stored_key(at, item.spelling)[0], value)
        return shaped(pair, item, expire_time, tag)

    def peek(
        self,
        prefix: str | None = None,
        default: Any = (None, None),
        side: str = "front",
        expire_time: bool = False,
        tag: bool = False,
        retry: bool = False,
    ) -> Any:
        """Like pull(), but keep the item."""
        at, item, value = self._end(Queue(self._rows, prefix, side), retry, takes=False)
        pair = default if item is None else (stored_key(at, item.spelling)[0], value)
        return shaped(pair, item, expire_time, tag)

    def peekitem(
        self, last: bool = True, expire_time: bool = False, tag: bool = False, retry: bool = False
    ) -> Any:
        """Return the (key, value) that was inserted last, or first. Raises KeyError."""
        at, item, value = self._end(self._ends[bool(last)], retry, takes=False)
        if item is None:
            raise KeyError("dictionary is empty")
        key = self._disk.get(*stored_key(at, item.spelling))
        return shaped((key, value), item, expire_time, tag)

    # -- the whole cache ---------------------------------------------------------------------------

    def stats(self, enable: bool = True, reset: bool = False) -> tuple[int, int]:
        """Return (hits, misses).

        enable: whether get() counts hits and misses from now on.
        reset: set both counts to 0 after reading them.
        """
        counts = self.reset("hits"), self.reset("misses")
        if reset:
            self.reset("hits", 0)
            self.reset("misses", 0)
        self.reset("statistics", enable)
        return counts

    def info(self) -> Info:
        """Return the cache's statistics. Unlike stats(), this changes nothing."""
        counts = map(self._rows.number, (HITS, MISSES, EXPIRED, EVICTED))
        return Info(len(self), self.volume(), *counts)

    def volume(self) -> int:
        """Return the bytes of all items and their files, which size_limit bounds."""
        return self._rows.read_size()

    def check(self, fix: bool = False, retry: bool = False) -> list[warnings.WarningMessage]:
        """Return a warning for each missing, damaged or unknown file, and for a wrong counter.

        fix: also repair these faults. The file of a set() that is in flight counts as unknown.
        """
        from marram.diskcache.checking import faults

        with self._transact(retry):
            found = list(faults(self._rows, fix=fix))
        return [warnings.WarningMessage(each, type(each), __file__, 0) for each in found]

    # -- private -----------------------------------------------------------------------------------

    def _key(self, key: Any) -> bytes:
        stored, raw = self._disk.put(key)
        return item_key(stored, raw)

    def _keys_of(self, keys: Iterable[Any]) -> list[bytes]:
        if isinstance(keys, str | bytes):
            raise InvalidType(f"keys must be a list of keys, not the one key {keys!r:.60}")
        return [self._key(key) for key in keys]

    def _place_of_claim(self, key: Any) -> tuple[Rows, bytes]:
        return self._rows, self._key(key)

    def _transact(self, retry: bool) -> Transaction:
        return self._rows.transaction(retry)

    def _in_order(self, *, reverse: bool) -> Iterator[Any]:
        rows = self._rows
        newest = rows.scan(ORDER, after(ORDER), 1, reverse=True)

        def spelled() -> Iterator[tuple[bytes, Any]]:
            stop = newest[0][0] + b"\0" if newest else ORDER
            for listed, is_spelled in rows.walk(ORDER, stop, reverse=reverse):
                at = listed[KEY_AT:]
                if not is_spelled:
                    yield at, None
                elif (row := rows.get(at)) is not None:
                    yield at, item_of(row).spelling

        return self._decoded_keys(spelled())

    def _decoded_keys(self, spelled: Iterable[tuple[bytes, Any]]) -> Iterator[Any]:
        for at, spelling in spelled:
            try:
                key = self._disk.get(*stored_key(at, spelling))
            except NotAllowed as error:
                self._skip(error)
            else:
                yield key

    def _delete_listed(
        self, start: bytes, stop: bytes, key_at: int, retry: bool, counter: bytes | None = None
    ) -> int:
        """Delete the items that the index rows in [start, stop) list; return their number.

        key_at: the offset of the item's key within an index row's key.
        """
        rows, count = self._rows, 0
        try:
            while True:
                with self._transact(retry):
                    listed, change = rows.scan(start, stop, _PAGE_ITEMS), Change()
                    kept = 0
                    for key, _ in listed:
                        row = rows.get(key[key_at:])
                        if row is None:
                            continue
                        holders = _holders_of(row) if counter is None else ()
                        if holders and is_any_running(rows.directory, holders):
                            kept += 1
                        else:
                            change.delete(key[key_at:], row)
                    if counter is not None:
                        change.count(counter, len(listed))
                    rows.commit(change, retry)
                count += len(listed) - kept
                if len(listed) < _PAGE_ITEMS:
                    return count
                start = listed[-1][0] + b"\0"
        except Timeout:
            raise Timeout(count) from None

    def _end(
        self, end: Queue | Order, retry: bool, *, takes: bool
    ) -> tuple[bytes, Item | None, Any]:
        """Return the key, item and value at `end`, after deleting the expired items there.

        takes: also delete the returned item.
        """
        rows = self._rows

        def attempt(_: bool) -> Any:
            while found := end.find():
                at, change = found[0], Change()
                row, item, value = load(rows, self._disk, at, found[1], False, _is_missing_file)
                if item is not None and not takes:
                    return at, item, value
                if row is None:
                    return CONFLICT
                end.delete(change, at, row)
                if not rows.commit(change, retry):
                    return CONFLICT
                if item is not None:
                    return at, item, value
            return b"", None, None

        result: tuple[bytes, Item | None, Any] = rows.repeat(attempt, retry)
        return result


def _holders_of(row: bytes) -> tuple[str, ...]:
    item = live_item(row)
    return () if item is None else item.holders


def _is_missing_file(error: OSError) -> bool:
    return error.errno == errno.ENOENT
