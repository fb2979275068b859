"""Catching up at an opening: the checkpoint and the compactions that earlier programs left undone.

Both run in the background, and end with the process. A store that only short programs use, such as
cron jobs, would never see one finished, and would grow without limit. Finishing them in close()
would not help a program that exits without it, or is killed. So marram.open() does what is due
before it returns. The checkpoint costs about as much as the replay that came before it.

A server does not wait for them, because it stays long enough.

Not here: when they are due (room/pace.py, engines/lsm/compaction/picker.py).
Threading: the thread that has opened the store. The work runs in the usual background threads.
"""

from __future__ import annotations

from marram.storage.store.store import Store

_HOLDER = "opening"


def catch_up(store: Store) -> None:
    """Wait for the checkpoint and the compactions that are due. A failure of them is only logged.

    Call it once a backup holds the log that it needs. If it is interrupted, it closes the store.
    """
    if store.options.read_only:
        return
    try:
        if store.checkpoint_due():
            # A checkpoint first deletes expired keys. A watch that has seen all earlier batches
            # must still find those deletions.
            store.history.hold(_HOLDER, store.last)
            store.start_checkpoint()
            store.checkpointer.join()
            store.history.unhold(_HOLDER)
        if (compactor := store.engine.compactor) is not None:
            compactor.catch_up()
    except BaseException:
        store.close()
        raise
