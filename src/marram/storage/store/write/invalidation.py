"""Invalidates the keys of a batch in the caches of the processes that share the directory.

Every change passes through here before it is applied: commands, transactions, scripts, evictions,
and a primary's batches. One thread both applies batches and reads for clients, so no client can
read between invalidate() and the change. Where that does not hold, invalidating_all() invalidates
before and after.

A key expires without a batch. So a process that caches a value must know its deadline; it asks for
deadlines only once the store has any.

Not here: the version counters themselves (foundation/env/key_versions.py).
Threading: under the store's lock.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from marram.foundation.coding.batch import DELETE_RANGE, EXPIRE, PUT, SWAP, Batch, Put, Puts, Single
from marram.foundation.env.api import Env
from marram.foundation.env.key_versions import KeyVersionWriter
from marram.foundation.env.layout import OWNER_TOUCHES
from marram.foundation.knobs import knob
from marram.storage.engines.engine import Engine

_MANY_KEYS = knob("store.invalidation.many_keys", 4096)
"""A batch with at least this many puts invalidates all keys at once.

A few such batches would increment most of the version counters anyway.
"""


def version_writer_for(env: Env, directory: str, engine: Engine) -> KeyVersionWriter | None:
    """Set up the version counters of a store that was just opened. Raises OSError.

    If that fails, as on a full disk, the counters' file is removed and None is returned. No process
    caches values then.
    """
    try:
        version_writer = KeyVersionWriter(directory)
    except OSError:
        path = f"{directory}/{OWNER_TOUCHES}"
        if env.exists(path):
            env.remove(path)
        return None
    if any(space.volatile for space in engine.spaces):
        version_writer.note_deadline()
    return version_writer


@contextmanager
def invalidating_all(version_writer: KeyVersionWriter | None) -> Iterator[None]:
    """Invalidate all keys before and after a block, during which clients may read."""
    if version_writer is not None:
        version_writer.invalidate_all()
    yield
    if version_writer is not None:
        version_writer.note_deadline()
        version_writer.invalidate_all()


def invalidate(version_writer: KeyVersionWriter, batch: Batch) -> None:
    """Invalidate the keys that a batch is about to change."""
    if isinstance(batch, Single):
        version_writer.invalidate(batch.key)
        if type(batch) is Put and batch.deadline_ms:
            version_writer.note_deadline()
        return
    if type(batch) is Puts:
        if len(batch.keys) >= _MANY_KEYS:
            version_writer.invalidate_all()
        else:
            for key in batch.keys:
                version_writer.invalidate(key)
        for value in batch.values:
            if type(value) is not bytes:
                version_writer.note_deadline()
        return
    for kind, _, key, _, number, _ in batch.changes:
        if kind in (DELETE_RANGE, SWAP):
            version_writer.invalidate_all()
        else:
            version_writer.invalidate(key)
        if number and kind in (PUT, EXPIRE):
            version_writer.note_deadline()
