"""What a batch means to the processes that share the directory: which keys to ask for anew.

Owns the reading of batches alone; the counters are foundation/env/key_versions.py's. Every change
comes here before it is applied, since nothing else changes a store: commands, transactions,
scripts, evictions and the batches of a primary.

A key that expires changes without a batch. So whoever remembers a value has to know its deadline,
and asks for it only if there are deadlines at all.

U1  one thread applies batches and reads for clients, so nobody reads between invalidate() and the
    change. Where that is not so, invalidating_all() counts on both sides of it.

Threading: under the store's lock.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from marram.foundation.coding.batch import DELETE_RANGE, EXPIRE, PUT, SWAP, Batch, Put, Puts, Single
from marram.foundation.env.api import Env
from marram.foundation.env.key_versions import KeyVersionWriter
from marram.foundation.env.layout import OWNER_TOUCHES
from marram.storage.engines.contract import Engine


def version_writer_for(env: Env, directory: str, engine: Engine) -> KeyVersionWriter | None:
    """The counters of a store that was just opened; None if there is no room for them.

    Then there is no such file, and nobody remembers anything. Raises OSError.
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
    """Touch all keys before and after what happens within: others may read meanwhile."""
    if version_writer is not None:
        version_writer.invalidate_all()
    yield
    if version_writer is not None:
        version_writer.note_deadline()
        version_writer.invalidate_all()


def invalidate(version_writer: KeyVersionWriter, batch: Batch) -> None:
    """Touch the keys that a batch is about to change."""
    if isinstance(batch, Single):
        version_writer.invalidate(batch.key)
        if type(batch) is Put and batch.deadline_ms:
            version_writer.note_deadline()
        return
    if type(batch) is Puts:
        for key, held in zip(batch.keys, batch.values, strict=True):
            version_writer.invalidate(key)
            if type(held) is not bytes:
                version_writer.note_deadline()
        return
    for kind, _, key, _, number, _ in batch.changes:
        if kind in (DELETE_RANGE, SWAP):
            version_writer.invalidate_all()
        else:
            version_writer.invalidate(key)
        if number and kind in (PUT, EXPIRE):
            version_writer.note_deadline()
