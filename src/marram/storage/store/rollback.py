"""Taking back the end of the log: what a deposed primary has that was never committed.

Owns the order of steps; not the decision, nor the batches' second life (aside.py).

The new end may lie within a frame. So the log that has it is not changed: a new one is written
under another name, which says at what offset it goes on from there, and has the rest of that frame.
Then the logs that came after go, the newest first, and the new one gets its place. That rename is
the cut: a crash before it leaves the old history, or a beginning of it that is longer than asked
for; a crash after it the new one. The map is loaded again from the files, as at an opening, and
takes the place of the present one in one step.

K1  nothing is destroyed: the batches are set aside first, durably.
K2  the state on disk is a function of the batches up to its position, and cannot be made smaller:
    below it there is only a full copy (install.py).

Threading: any thread; readers go on. Nothing writes meanwhile.
"""

from __future__ import annotations

from marram.errors import InvalidArgument, LogGone
from marram.storage.store.diverged import set_aside
from marram.storage.store.store import Store


def truncate(store: Store, after: int, *, is_committed: bool = True) -> str | None:
    """Undo all batches after that position; returns the file that has them now, None for none.

    is_committed: as Installation has it. What waits for them gets OutcomeUnknown.
    Raises LogGone: only a full copy helps (K2); InvalidArgument: there is no such position;
    StoreFull, Corruption, OSError: nothing was changed; StoreFailed, Closed.
    """
    store.check_open()
    if not 0 <= after <= store.last:
        raise InvalidArgument(f"position {after} is not one of 0 to {store.last}")
    generations = store.generations
    with generations.held(), store.refusing("batches that were not committed are taken back"):
        store.sync()  # whatever the durability: the new log says that the old one is on disk
        if after < generations.position:
            raise LogGone(
                f"the state on disk is at {generations.position} already: {after} is before it"
            )
        if after == store.last:
            return None
        path = set_aside(store, after)
        store.forget_note()
        generations.cut(after, is_committed=is_committed)
        store.recovered.last_sequence = min(store.recovered.last_sequence, after)
    return path
