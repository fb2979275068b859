"""Saves the batches of a deposed primary that its successor does not have.

They go to a file diverged-EPOCH-FROM-TO.log. That is a log like any other (docs/formats/log.md),
with number 0, the batches after the last common position, and a sync point at the end. No store
reads it. It shows an operator what was lost, and may be deleted.

If the log no longer has all those batches, their results are only in the data. Then all rows are
saved too, as batches of PUTs, in such a file whose FROM is 0.

Not here: removing the batches from the store (rollback.py).
Threading: any thread; the log is read while it is being written.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress

from marram.errors import StoreFull
from marram.foundation.coding.batch import PUT, changes_of, encode
from marram.foundation.env import layout
from marram.storage.engines.engine import only_logs_time
from marram.storage.log.format import LogHeader
from marram.storage.log.writer import LogWriter
from marram.storage.store import epochs
from marram.storage.store.disk.reserve import NO_SPACE
from marram.storage.store.store import Store
from marram.storage.store.write.frames import batches_of

_logger = logging.getLogger("marram.store")


def save_diverged(store: Store, after: int, *, may_be_acked: bool = False) -> str | None:
    """Write the batches after position `after` to a file, durably; return its path.

    Returns None if the batches change no data. Batches that are no longer in the log are skipped,
    with a warning. If the disk has no space for the file, the logs before the checkpoint are
    removed.
    may_be_acked: no batch may be skipped, so save all rows if necessary, and return that file.
    Raises OSError, Corruption, OutcomeUnknown, StoreFull, StoreFailed, Closed.
    """
    store.check_open()
    store.wait_durable(store.last)
    with store.reserve.lent(store.logs.live_bytes() + store.history.stats()["kept_bytes"]):
        while True:
            try:
                path = _save(store, after)
                break
            except OSError as error:
                if error.errno not in NO_SPACE or not store.room.pace.remove_kept_logs():
                    raise
    if not may_be_acked or after >= store.history.oldest:
        return path
    try:
        return _save_rows(store)
    except OSError as error:
        if error.errno not in NO_SPACE:
            raise
        raise StoreFull(
            "this replica has writes that its primary lacks, and no disk space to save them. Free "
            "space, or keep its directory elsewhere and start it with an empty one"
        ) from error


def _save_rows(store: Store) -> str:
    snapshot, newest = store.marked_snapshot()
    now_ms, count = store.now_ms(), 0
    path = layout.diverged_path(store.directory, newest.epoch, 0, newest.sequence)
    header = LogHeader(store.store_id, 0, 0, 0, newest.epoch, 0, now_ms, 0)
    try:
        with _new_file(store, path, header) as log:
            for rows in filter(None, store.rows(snapshot, now_ms)):
                payload, count = encode([(PUT, *row) for row in rows]), count + 1
                log.reserve(len(payload))
                log.write(payload, 1, count, newest.epoch, now_ms)
            log.sync()
            log.write_sync_point(count, newest.epoch, now_ms)
    finally:
        store.release(snapshot)
    _logger.warning("all keys were saved, because the log lacks some diverged batches: %s", path)
    return path


@contextmanager
def _new_file(store: Store, path: str, header: LogHeader) -> Iterator[LogWriter]:
    """Create a file of diverged batches. It is durable after the block, or removed."""
    env = store.env
    # An earlier attempt left this file, which may be incomplete.
    if env.exists(path):
        env.remove(path)
    try:
        with closing(LogWriter.create_at(env, store.directory, path, header, 0)) as log:
            yield log
            log.sync()
            log.trim()
    except OSError:
        with suppress(OSError):
            # Remove the partial file, which would keep the disk full.
            env.remove(path)
        raise


def _save(store: Store, after: int) -> str | None:
    history = store.history
    first_after = max(after, history.oldest)
    base, newest = history.mark(first_after), history.newest()
    if newest.sequence <= after:
        return None
    if base is None or newest.sequence <= first_after:
        _logger.warning(
            "batches %d to %d are not in the history of the primary, and not in the log any more",
            after + 1,
            newest.sequence,
        )
        return None
    if first_after == after and not _has_changes(store, after):
        return None
    now_ms = store.now_ms()
    header = LogHeader(
        store.store_id, 0, 0, base.sequence, newest.epoch, base.epoch, now_ms, base.chain
    )
    path = layout.diverged_path(store.directory, newest.epoch, base.sequence + 1, newest.sequence)
    with _new_file(store, path, header) as log:
        history.copy(base.sequence, newest.sequence, log)
        log.sync()
        log.write_sync_point(newest.sequence, newest.epoch, now_ms)
    missing = "" if first_after == after else f" (those up to {first_after} are not in the log)"
    _logger.warning(
        "batches %d to %d %s in the history of the primary and were saved%s: %s",
        after + 1,
        newest.sequence,
        # If `after` is the start of our log, the upstream's log may just have been too short for a
        # comparison.
        "may or may not be" if after <= history.oldest else "are not",
        missing,
        path,
    )
    return path


def _has_changes(store: Store, after: int) -> bool:
    """Whether any batch after this position does more than log the time, or begin an epoch."""
    with closing(store.history.tail(after)) as tail:
        while frames := tail.read(1):
            for batch in batches_of(frames[0]):
                changes = (each for each in changes_of(batch) if each[1:3] != epochs.ROW)
                if not all(map(only_logs_time, changes)):
                    return True
    return False
