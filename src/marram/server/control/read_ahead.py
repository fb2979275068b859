"""GETAHEAD: a GET that also prefetches values for the processes that share a directory.

The owner copies the value to shared memory (foundation/env/shared_values.py), where every process
finds it. If the whole store fits there, the owner also copies the neighbouring keys on both sides,
until it meets a key that has a copy. So reading n keys in any order takes about n / 150 requests,
for all processes together.

A write invalidates the copy of its key. The next GETAHEAD copies all invalidated keys again, so one
request serves the readers of many writes. The owner does not see reads of a copy, so it also renews
keys that are no longer read, but at most once for each write.

Only committed strings without an expiry time are copied. Nothing is copied if the store evicts keys
by their use, because it would not see those reads.

Threading: a control handler, which runs on the node's thread.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Final

from marram.commands.grammar import declare
from marram.commands.spec import Args, Support
from marram.foundation.env.shared_values import RING_BYTES
from marram.foundation.knobs import knob
from marram.foundation.protocol.replies import Reply
from marram.server.control.context import Context
from marram.storage.engines.contract import Space
from marram.storage.store.store import Store

# How many neighbouring keys are copied on each side of the requested key.
_AHEAD_KEYS: Final = knob("commands.read_ahead.ahead_keys", 128)
# Neighbours are fetched this many at a time, because copying usually stops after a few keys.
_STEP_KEYS: Final = knob("commands.read_ahead.step_keys", 32)
_AHEAD_BYTES: Final = knob("commands.read_ahead.ahead_bytes", 128 << 10)


def getahead(context: Context, args: Args) -> Reply:
    """GETAHEAD key: the value, as GET."""
    store, value = context.node.store, context.reader.string(args[1])
    if value is not None and store.writer.usage is None and not context.in_transaction:
        _copy_changed(store, context.session.keyspace)
        _copy_around(store, context.session.keyspace, args[1])
    return value


def _copy_changed(store: Store, keyspace: int) -> None:
    versions, left_bytes = store.writer.version_writer, _AHEAD_BYTES
    get, has_uncommitted = store.engine.spaces[keyspace].get, store.has_uncommitted
    if versions is None:
        return
    changed = versions.changed
    for _ in range(len(changed)):
        key = changed.popleft()
        if has_uncommitted and store.committed_at(key):
            changed.append(key)
        elif type(value := get(key)) is bytes:
            versions.share(keyspace, key, value)
            if (left_bytes := left_bytes - len(key) - len(value)) <= 0:
                return


def _copy_around(store: Store, keyspace: int, key: bytes) -> None:
    space = store.engine.spaces[keyspace]
    if _copy(store, keyspace, [key]) and store.engine.data_bytes() <= RING_BYTES:
        for reverse in (False, True):
            _copy(store, keyspace, islice(_neighbours(space, key, reverse), _AHEAD_KEYS))


def _copy(store: Store, keyspace: int, keys: Iterable[bytes]) -> bool:
    """Copy values to shared memory, and return whether all were copied.

    Stops at the first key that has a copy already, or that may not be copied.
    """
    versions, left_bytes = store.writer.version_writer, _AHEAD_BYTES
    get, has_uncommitted = store.engine.spaces[keyspace].get, store.has_uncommitted
    for key in keys:
        value = get(key)
        if versions is None or type(value) is not bytes or left_bytes <= 0:
            return False
        if (has_uncommitted and store.committed_at(key)) or not versions.share(
            keyspace, key, value
        ):
            return False
        left_bytes -= len(key) + len(value)
    return True


def _neighbours(space: Space, key: bytes, reverse: bool) -> Iterator[bytes]:
    while True:
        start, stop = (b"", key) if reverse else (key + b"\0", None)
        keys = space.keys(start, stop, _STEP_KEYS, reverse)
        if not keys:
            return
        yield from keys
        key = keys[-1]


COMMANDS: Final = (
    declare(
        "marram",
        "getahead",
        getahead,
        2,
        "readonly noscript",
        "key",
        "Gives a string; a shared directory's owner also copies it and its neighbours to shared "
        "memory.",
        since="0.3.0",
        complexity="O(log(N)) for N keys stored",
        support=Support.OWN,
        control=True,
    ),
)
