"""Rolling back the end of the log: the uncommitted batches of a primary that was deposed.

The batches are first saved to a file, durably (diverged.py), so nothing is destroyed. The new end
may lie within a frame, so the log that has it is not changed. Instead:

    1. a new log is written under a temporary name. Its header names the offset at which it
       continues the old one, and it has the batches of that frame that stay
    2. the later logs are removed, the newest first
    3. the new log is renamed into place: this is the moment of the rollback
    4. the map is dropped, and loaded from the files as at an opening (rule one-map)

A crash before step 3 leaves the old history, or a prefix of it that is longer than was asked for.

A checkpoint cannot be rolled back. To get before it, a replica needs a full copy (install.py).

Not here: the decision to roll back (cluster/replication/replica.py).
Threading: any thread. Snapshots go on; writes are refused meanwhile.
"""

from __future__ import annotations

from marram.errors import Corruption, InvalidArgument, LogGone, StoreFull
from marram.foundation.env import layout
from marram.storage.engines import choice as engines
from marram.storage.engines.contract import TRANSIENT_ERRORS
from marram.storage.log.decoder import end_of
from marram.storage.log.format import LogHeader
from marram.storage.log.tail import Frame
from marram.storage.log.writer import LogWriter
from marram.storage.store.recovery import continue_log, log_headers, replay_logs
from marram.storage.store.replica.diverged import save_diverged
from marram.storage.store.replica.unloading import unload
from marram.storage.store.store import Store
from marram.storage.store.write.invalidation import invalidating_all


def truncate(store: Store, after: int, *, is_committed: bool = True) -> str | None:
    """Undo all batches after this position; return the file that has them, if one was needed.

    Threads that wait for them get OutcomeUnknown. is_committed: as for GroupCommit.restart().
    Raises LogGone if the checkpoint is past the position; InvalidArgument if there is no such
    position; StoreFull, Corruption, OSError: nothing was changed; StoreFailed, Closed.
    """
    store.check_open()
    if not 0 <= after <= store.last:
        raise InvalidArgument(f"the rollback position must be from 0 to {store.last}, not {after}")
    generations = store.generations
    with generations.held(), store.refusing("batches that were not committed are rolled back"):
        # Sync whatever the durability setting, because the new log's header will state that the old
        # log is on disk.
        store.sync()
        if after < generations.position:
            raise LogGone(
                f"cannot roll back to {after}: the checkpoint is at {generations.position} already"
            )
        if after == store.last:
            return None
        path = save_diverged(store, after)
        _cut_logs(store, after, is_committed)
        store.recovered.last_sequence = min(store.recovered.last_sequence, after)
    return path


def _cut_logs(store: Store, after: int, is_committed: bool) -> None:
    """Cut the log after batch `after`, and reload the map (steps 1 to 4 in the module's header).

    All batches must be durable.
    """
    group_commit, env, directory = store.group_commit, store.env, store.directory
    found, place, frame = store.history.place_of(after)
    old = group_commit.take_log()
    header = LogHeader(
        store.generations.store_id,
        found.number + 1,
        place.offset,
        place.sequence,
        store.epoch,
        place.epoch,
        store.now_ms(),
        place.chain,
    )
    is_begun = False
    try:
        _write_new_log(store, header, frame, after)
        store.forget_note()
        is_begun = True
        for number in range(old.number, found.number, -1):
            env.remove(layout.log_path(directory, number))
            # Sync after each removal, so that a crash cannot leave a gap in the sequence of logs.
            env.sync_dir(directory)
        layout.put_in_place(env, directory, layout.NEW_LOG, f"logfile.{header.number}")
        _reload(store, header, after, is_committed)
    except BaseException as error:
        group_commit.give_log(error=error if is_begun else None)
        group_commit.check_not_failed()
        if isinstance(error, OSError) and error.errno in TRANSIENT_ERRORS:
            raise StoreFull(f"no room to roll batches back: {error}") from error
        raise
    store.logs.close_ended(old)


def _write_new_log(store: Store, header: LogHeader, frame: Frame | None, after: int) -> None:
    """Write the new log durably, under a temporary name (step 1).

    frame: the frame that the rollback splits; None if batch `after` ends a frame.
    """
    path = f"{store.directory}/{layout.NEW_LOG}"
    # An earlier attempt may have left this file.
    if store.env.exists(path):
        store.env.remove(path)
    log = LogWriter.create_at(store.env, store.directory, path, header, 0)
    try:
        if frame is not None:
            count = after - frame.first_sequence + 1
            payload = frame.payload[: end_of(frame.payload, count)]
            log.reserve(len(payload), 0)
            log.write(payload, count, frame.first_sequence, frame.epoch, frame.time_ms)
        log.trim()
    finally:
        log.close()


def _reload(store: Store, header: LogHeader, after: int, is_committed: bool) -> None:
    """Drop the map, and reload it from the checkpoint and the logs (step 4).

    Raises OSError, Corruption.
    """
    env, directory, engine = store.env, store.directory, store.engine
    number, store_id = store.generations.number, store.generations.store_id
    unload(store)
    with engine.hold_files():
        earlier, origin = engines.load(env, directory, number, store_id, store.options)
        numbers = layout.numbered(env.list_dir(directory))["logfile"]
        headers, _ = log_headers(env, directory, [n for n in numbers if n >= number])
        state = replay_logs(env, directory, earlier, origin, headers, None)
        if state.sequence != after:
            raise Corruption(f"the logs end at batch {state.sequence}, not {after}", directory)
        new = continue_log(env, directory, header, state, None)
        store.logs.configure(new)
        with store.lock, invalidating_all(store.writer.version_writer):
            engine.roll_back_to(earlier)
            store.history.cut(header)
            store.group_commit.restart(new, after, header.epoch, is_committed=is_committed)
        store.logs.earlier_bytes = state.earlier_log_bytes
        earlier.close()
