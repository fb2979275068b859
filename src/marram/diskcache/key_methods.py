"""get(), set(), add() and incr(): the hot path of Cache, in a base class that is compiled.

A method that writes reads the item's row, decides, and commits a Change that expects that row. If
another writer was first, Rows.repeat() has it try again. Then it culls a little (culling.py).
incr() on an integer takes a shorter way, Rows.increment().

Not here: all other methods (cache.py).
Threading: any thread.
"""

from __future__ import annotations

import warnings
from collections.abc import Callable, Iterable
from typing import Any, Final

from marram.api.codecs.plain import NotAllowed
from marram.diskcache.disk import Disk, is_inside
from marram.diskcache.holders import Held, this_holder
from marram.diskcache.items import (
    USES,
    Change,
    Item,
    item_key,
    item_of,
    order_key,
    order_value,
    spelling_of,
)
from marram.diskcache.names import BY_FREQUENCY, BY_USE, ENOVAL, SkippedItemWarning, now
from marram.diskcache.rows import CONFLICT, Rows
from marram.diskcache.settings import Settings
from marram.errors import InvalidArgument, InvalidType, Locked, OutcomeUnknown
from marram.shared.waits import patience_s

HITS: Final = b"#hits"
MISSES: Final = b"#misses"

_RECORDS_USES: Final = frozenset((BY_USE, BY_FREQUENCY))


class KeyMethods(Settings):
    """The methods of Cache on one key, and what its other methods share with them."""

    def get(
        self,
        key: Any,
        default: Any = None,
        read: bool = False,
        expire_time: bool = False,
        tag: bool = False,
        retry: bool = False,
    ) -> Any:
        """Return the value of `key`, or `default` if it is missing or has expired.

        read: return an open file, if the value is bytes in a file of its own.
        expire_time, tag: return a tuple that also has the item's expiry time, or its tag.
        """
        token = self._rows.begin_call(retry)
        try:
            return _get(self, key, default, read, expire_time, tag, retry)
        except Locked as error:
            raise self._rows.timed_out(error) from None
        finally:
            patience_s.reset(token)

    def __getitem__(self, key: Any) -> Any:
        value = self.get(key, default=ENOVAL, retry=True)
        if value is ENOVAL:
            raise KeyError(key)
        return value

    def set(
        self,
        key: Any,
        value: Any,
        expire: float | None = None,
        read: bool = False,
        tag: Any = None,
        retry: bool = False,
    ) -> bool:
        """Set `key` to `value`, and return True.

        expire: the seconds until it expires; None for never.
        read: the value is an open binary file, whose content is stored.
        tag: text, bytes or a number, for evict().

        Raises TypeError if the cache does not allow the key or the value, and Timeout.
        """
        return _put(self, key, value, expire, read, tag, retry, True)

    def __setitem__(self, key: Any, value: Any) -> None:
        self.set(key, value, retry=True)

    def add(
        self,
        key: Any,
        value: Any,
        expire: float | None = None,
        read: bool = False,
        tag: Any = None,
        retry: bool = False,
    ) -> bool:
        """Like set() if the key is missing, atomically; return whether it was."""
        return _put(self, key, value, expire, read, tag, retry, False)

    def incr(self, key: Any, delta: Any = 1, default: Any = 0, retry: bool = False) -> Any:
        """Add `delta` to a number, atomically; return the sum. It keeps its expiry and its tag.

        default: the value of a missing key; None raises KeyError for one.
        """
        return _incr(self, key, delta, default, retry)

    def _skip(self, error: NotAllowed) -> None:
        """Warn that an item counts as a miss. Raises `error` for a Deque or an Index."""
        if self._holds_data:
            raise error
        message = f"an item in {self._directory} was skipped: {error}"
        warnings.warn(message, SkippedItemWarning, stacklevel=3)

    def _record_uses(self, found: list[tuple[bytes, Item | None]], retry: bool) -> None:
        """Update the hit and miss counters and the items' USES rows, if the settings need them."""
        rows, change = self._rows, Change()
        if rows.is_read_only:
            return
        for at, item in found:
            if item is not None and self.eviction_policy in _RECORDS_USES:
                change.expected[order_key(item.number, at)] = order_value(item)
                if self.eviction_policy == BY_USE:
                    change.writes[USES + at] = b"%d" % int.from_bytes(rows.stamp())
                else:
                    change.count(USES + at, 1)
        counts = Change()
        if self.statistics:
            for _, item in found:
                counts.count(MISSES if item is None else HITS, 1)
        change.add.update(counts.add)
        if (change.writes or change.add) and not rows.commit(change, retry):
            # An item was deleted meanwhile, so commit only the hits and misses.
            rows.commit(counts, retry)


def load(
    rows: Rows,
    disk: Any,
    at: bytes,
    row: bytes | None,
    read: bool,
    is_lost: Callable[[OSError], bool],
) -> tuple[bytes | None, Item | None, Any]:
    """Return a row, its item and its value. The item is None if it has expired or is lost.

    is_lost: whether an error means that the value is lost. Raises other errors, and NotAllowed.
    """
    failed = None
    while True:
        item = live_item(row)
        if item is None:
            return row, None, None
        if item.filename is not None and not is_inside(rows.directory, item.filename):
            return row, None, None
        try:
            return row, item, disk.fetch(item.mode, item.filename, item.value, read)
        except OSError as error:
            if not is_lost(error):
                raise
            if row == failed:
                return row, None, None
        # The item's file is lost. Read the row again, because another writer may have replaced the
        # file.
        failed, row = row, rows.get(at)


def new_item(
    cache: Settings, key: Any, value: Any, expire: float | None, read: bool, tag: Any
) -> tuple[bytes, Item]:
    """Return an item's key, and the item. If it is not committed, abandon() it."""
    rows: Rows = cache._rows
    disk = cache._disk
    stored, raw = disk.put(key)
    at, expires_s = item_key(stored, raw), expiry(expire)
    size, mode, filename, held = disk.store(value, read, key=key)
    rows.keep(filename)
    stamp, spelling = rows.stamp(), spelling_of(at, stored, raw)
    new: Item = Item(stamp, stamp, expires_s, tag, spelling, size, mode, filename, held)
    if tag is not None and type(tag) is Held:
        new.tag, new.holders = tag.tag, (this_holder(cache, rows.directory),)
    return at, new


def replace(cache: Settings, change: Change, at: bytes, row: bytes | None, new: Item) -> None:
    """Add the storing of `new` to `change`, and reset the item's use count."""
    change.put(at, row, new)
    if row is not None and cache.eviction_policy == BY_FREQUENCY:
        change.writes[USES + at] = None


def abandon(rows: Rows, items: Iterable[Item], error: Exception) -> None:
    """Remove the files of items that an error has kept from being stored."""
    if not isinstance(error, OutcomeUnknown):
        for item in items:
            rows.discard(item.filename)


def cull_after(cache: Settings, written: int) -> None:
    """Delete up to cull_limit items for each one that was written, if any are to be deleted."""
    rows: Rows = cache._rows
    max_bytes = cache.size_limit * cache.shards
    if rows.size >= max_bytes or now() > rows.next_expiry_s:
        cache._culler.step(cache.cull_limit * written, cache.eviction_policy, max_bytes)


def shaped(value: Any, item: Item | None, expire_time: bool, tag: bool) -> Any:
    """Return a value alone, or in a tuple with its item's expiry time, its tag, or both."""
    expires_s, its_tag = (None, None) if item is None else (item.expires_s, item.tag)
    if expire_time:
        return (value, expires_s, its_tag) if tag else (value, expires_s)
    return (value, its_tag) if tag else value


def live_item(row: bytes | None) -> Item | None:
    """Return the item in a row, unless it has expired."""
    if row is None:
        return None
    item = item_of(row)
    return item if item.expires_s is None or item.expires_s > now() else None


def expiry(expire: float | None) -> float | None:
    """Return the time that is `expire` seconds from now."""
    if expire is None:
        return None
    try:
        expires_s = float(now() + expire)
    except TypeError:
        raise InvalidType(f"expire must be seconds or None, not {expire!r}") from None
    if expires_s != expires_s:  # noqa: PLR0124
        raise InvalidArgument("expire must be seconds or None, not NaN")
    return expires_s


def _get(
    cache: KeyMethods, key: Any, default: Any, read: bool, expire_time: bool, tag: bool, retry: bool
) -> Any:
    rows: Rows = cache._rows
    disk = cache._disk
    stored, raw = disk.put(key)
    at = item_key(stored, raw)
    try:
        _, item, value = load(rows, disk, at, rows.get(at), read, bool)
    except NotAllowed as error:
        cache._skip(error)
        item = None
    if cache.statistics or cache.eviction_policy in _RECORDS_USES:
        cache._record_uses([(at, item)], retry)
    if expire_time or tag:
        return shaped(default if item is None else value, item, expire_time, tag)
    return default if item is None else value


def _put(
    cache: Settings,
    key: Any,
    value: Any,
    expire: float | None,
    read: bool,
    tag: Any,
    retry: bool,
    replaces: bool,
) -> bool:
    rows: Rows = cache._rows
    at, new = new_item(cache, key, value, expire, read, tag)
    try:
        is_stored: bool = rows.repeat(
            lambda is_first: _try_put(cache, at, new, retry, replaces, is_first), retry
        )
    except Exception as error:
        abandon(rows, [new], error)
        raise
    if is_stored:
        cull_after(cache, 1)
    else:
        rows.discard(new.filename)
    return is_stored


def _try_put(
    cache: Settings, at: bytes, new: Item, retry: bool, replaces: bool, is_first: bool
) -> Any:
    rows: Rows = cache._rows
    row, change = rows.guess(at) if is_first else rows.get(at), Change()
    if not is_first:
        # Reset the number: the last attempt may have copied it from an item that is now deleted.
        new.number = new.stamp = rows.stamp()
    if not replaces and live_item(row) is not None:
        return False
    replace(cache, change, at, row, new)
    return True if rows.commit(change, retry) else CONFLICT


def _incr(cache: Settings, key: Any, delta: Any, default: Any, retry: bool) -> Any:
    rows: Rows = cache._rows
    disk = cache._disk
    stored, raw = disk.put(key)
    at = item_key(stored, raw)
    if type(disk) is Disk and cache.eviction_policy != BY_FREQUENCY:
        total = rows.increment(at, delta, retry)
        if total is not None:
            return total
    spelling = spelling_of(at, stored, raw)
    return rows.repeat(lambda _: _try_incr(cache, key, at, spelling, delta, default, retry), retry)


def _try_incr(
    cache: Settings, key: Any, at: bytes, spelling: Any, delta: Any, default: Any, retry: bool
) -> Any:
    rows: Rows = cache._rows
    disk, change = cache._disk, Change()
    row, old, value = load(rows, disk, at, rows.get(at), False, bool)
    if old is None and default is None:
        raise KeyError(key)
    total = (default if old is None else value) + delta
    size, mode, filename, held = disk.store(total, False, key=key)
    rows.keep(filename)
    stamp = rows.stamp()
    new = Item(stamp, stamp, None, None, spelling, size, mode, filename, held)
    if old is None:
        replace(cache, change, at, row, new)
    else:
        new.expires_s, new.tag = old.expires_s, old.tag
        change.put(at, row, new)
        if cache.eviction_policy == BY_FREQUENCY:
            change.count(USES + at, 1)
    try:
        is_committed = rows.commit(change, retry)
    except Exception as error:
        abandon(rows, [new], error)
        raise
    if not is_committed:
        rows.discard(filename)
        return CONFLICT
    if old is None:
        cull_after(cache, 1)
    return total
