"""The keys of locks, and the sweep that deletes those of names that are no longer in use.

    marram-locks/{NAME}            the counter: the highest token of this name so far
    marram-locks/{NAME}/TOKEN      an entry in the lock's queue, with a TTL; its owner's id
    marram-locks/floor             the highest token of all counters that were deleted

Rule tokens-never-repeat: the floor is raised before a counter is deleted, or in the same commit,
and a name without a counter starts above the floor. So no clock has to be right for it. A TTL on
the counter would not do: after its expiry, only the clock could keep the tokens growing.

A user whose ACL names single locks cannot read the floor, and starts at the time in milliseconds.
For that user's sake a counter stays until the clock has passed it, and for a minute more unless
there are many.

Clients sweep now and then as they use new names.

Not here: acquiring and releasing a lock (aio_lock.py).
Threading: as the handle; the coroutines run on both kinds (coroutines.py).
"""

from __future__ import annotations

from typing import Final
from urllib.parse import quote

from marram.api.recipes.coroutines import AnyHandle, done, rows
from marram.api.recipes.retry import run
from marram.errors import ServerError
from marram.foundation.env import posix_env
from marram.foundation.knobs import knob

LOCKS: Final = "marram-locks/"
"""The prefix of the keys of all locks."""

FLOOR: Final = f"{LOCKS}floor".encode()
KEPT_NAMES: Final = knob("locks.keys.kept_names", 256)
"""The most unused counters that a sweep keeps for _KEPT_MS."""

_KEPT_MS: Final = 60_000
_NAMES_PER_SWEEP: Final = 32
_SCANNED_KEYS: Final = knob("locks.keys.scanned_keys", 1024)
# One sweep deletes at most this many counters, because etcd allows 128 changes in a commit.
_DELETED_MAX: Final = 100


def counter_of(name: str) -> bytes:
    """Return the key of a lock's counter. The braces keep all of its keys on one shard."""
    return f"{LOCKS}{{{quote(name, safe='', errors='surrogatepass')}}}".encode()


async def read_newest(db: AnyHandle, key: bytes) -> bytes | None:
    """Return a key's value. Unlike get(), a transaction reads from no replica and no cache."""
    value: bytes | None = await run(db, lambda t: t.get(key), 2**62, (key,))
    return value


async def read_floor(db: AnyHandle) -> int:
    """Return the floor; 0 if the user may not read it."""
    try:
        return int(await read_newest(db, FLOOR) or 0)
    except ServerError as error:
        if error.code != "NOPERM":
            raise
        return 0


def is_sweep_due() -> bool:
    """Return whether to sweep after a new name. It is random, so short programs sweep too."""
    return posix_env().random_bytes(1)[0] % _NAMES_PER_SWEEP == 0


async def sweep(db: AnyHandle, kept_names: int = KEPT_NAMES) -> None:
    """Delete some counters of locks that are free, the oldest first. Raises as commit_if() does."""
    stored, counters = await done(db.get(FLOOR)), await _free_counters(db)
    floor, now_ms = int(stored or 0), db._wall_ms()
    if floor >= now_ms:
        # The clock has stepped back, and new tokens start above the floor. So measure the counters'
        # age from the floor.
        now_ms = floor + _KEPT_MS
    surplus = len(counters) - kept_names
    by_shard: dict[object, dict[bytes, bytes | None]] = {db._shard_of(FLOOR): {FLOOR: stored}}
    highest = 0
    for at, (token, key) in enumerate(counters[:_DELETED_MAX]):
        if token < now_ms - (0 if at < surplus else _KEPT_MS):
            by_shard.setdefault(db._shard_of(key), {})[key] = b"%d" % token
            highest = token
    # The floor's shard comes first, so the floor is raised before any counter is deleted.
    for expected in by_shard.values() if highest else ():
        writes: dict[bytes, bytes | None] = dict.fromkeys(expected)
        if FLOOR in writes:
            writes[FLOOR] = b"%d" % max(floor, highest)
        if not await done(db.commit_if(expected, writes)):
            return  # another client is sweeping, or has acquired one of the locks


async def _free_counters(db: AnyHandle) -> list[tuple[int, bytes]]:
    """Return (token, key) of some counters that have no entries, sorted."""
    # Scan from a random end, so that many held locks cannot hide the free counters for ever.
    reverse = posix_env().random_bytes(1)[0] % 2 == 1
    found = await rows(db.scan(LOCKS.encode(), reverse=reverse, limit=_SCANNED_KEYS))
    held = {key.rpartition(b"/")[0] for key, _ in found}
    return sorted(
        (int(value), key)
        # Skip the last row of a full scan: the limit may have cut off that counter's entries.
        for key, value in found[: _SCANNED_KEYS - 1]
        if key.endswith(b"}") and key not in held and value.isdigit()
    )
