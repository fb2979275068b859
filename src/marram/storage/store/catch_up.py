"""Runs overdue checkpoints and compactions when a store is opened.

Both normally run in the background, and are abandoned when the process exits. If only short-lived
programs such as cron jobs use a store, none would ever finish, and the store would grow without
limit. Finishing them in close() would not help a program that is killed or never calls close(). So
marram.open() does the overdue work before it returns. The checkpoint takes about as long as the log
replay before it.

Such a store also flushes a long log when it is closed (checkpoint/checkpointer.py).

A server skips this, because it runs long enough for the background work to finish.

Not here: when they are due (room/pace.py, engines/lsm/compaction/picker.py).
Threading: the thread that has opened the store. The work runs in the usual background threads.
"""

from __future__ import annotations

from marram.storage.store.store import Store

_HOLDER = "opening"


def catch_up(store: Store) -> None:
    """Run the checkpoint and the compactions that are due, and wait. Failures are only logged.

    If the store has a continuous backup, call this only after the backup has placed its hold on the
    log. If this call is interrupted, it closes the store.
    """
    if store.options.read_only:
        return
    try:
        if store.checkpoint_due():
            # A checkpoint first deletes expired keys. Keep the log with those deletions, so that a
            # watch that has seen all earlier batches can still read them.
            store.history.hold(_HOLDER, store.last)
            store.start_checkpoint()
            store.checkpointer.join()
            store.history.unhold(_HOLDER)
        if (compactor := store.engine.compactor) is not None:
            compactor.catch_up()
    except BaseException:
        store.close()
        raise
    # The directory of a replica or of a cluster's node is not leading, and may have to roll back.
    store.flushes_at_close = store.expiry.is_leading
