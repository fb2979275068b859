"""The work behind COMPACT: manual compaction, and pausing the automatic ones.

Owns what each engine supports, and the replies. Not here: compaction itself (storage/engines/lsm/).

Threading: the node's thread; run() in a background thread.
"""

from __future__ import annotations

from marram.commands.spec import CommandError
from marram.errors import Interrupted
from marram.foundation.protocol.replies import Reply
from marram.storage.engines.contract import Range
from marram.storage.store.store import Store

NO_TABLES = "the memory engine has no tables to compact"
PAUSED = "compactions are paused; COMPACT RESUME resumes them"


class Compaction:
    """Controls the compactions of one store."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._progress = (0, 0)
        self._is_running = False

    def check(self) -> None:
        """Raise CommandError if compactions are paused, so that run() would be refused."""
        compactor = self._store.engine.compactor
        if compactor is not None and compactor.paused:
            raise CommandError(f"ERR {PAUSED}")

    def run(self, where: Range | None) -> str:
        """Compact a key range, or everything if `where` is None. Blocks; returns a status line.

        Raises CommandError, and what Store.compact() raises.
        """
        store = self._store
        if store.engine.compactor is None:
            store.checkpoint()
            return f"OK (a checkpoint: {NO_TABLES})"
        self._progress = (0, 0)
        self._is_running = True
        try:
            self._compact(where)
        finally:
            self._is_running = False
        return "OK"

    def set_paused(self, paused: bool) -> None:
        """Pause or resume automatic compactions. Raises CommandError: the engine has no tables."""
        compactor = self._store.engine.compactor
        if compactor is None:
            raise CommandError(f"ERR {NO_TABLES}: there are no compactions to pause")
        if paused:
            compactor.pause()
        else:
            compactor.resume()

    def status(self) -> dict[bytes, Reply]:
        """Return COMPACT STATUS: running compactions, their progress, and the compaction debt."""
        found: dict[bytes, Reply] = {b"engine": self._store.engine.name.encode()}
        lsm = self._store.engine.stats().get("lsm")
        if lsm is None:
            return found
        done, total = self._progress if self._is_running else (0, 0)
        found |= {
            b"requested": int(self._is_running),
            b"requested_done_bytes": done,
            b"requested_total_bytes": total,
            b"debt_bytes": lsm.get("compaction_debt_bytes", 0),
            b"level0_depth": lsm.get("level0_depth", 0),
        }
        for name, value in lsm.get("compaction", {}).items():
            assert isinstance(value, str | int)
            found[name.encode()] = value.encode() if isinstance(value, str) else int(value)
        return found

    def _compact(self, where: Range | None) -> None:
        try:
            self._store.compact(where, self._note_progress)
        except Interrupted as error:
            raise CommandError(f"ERR {PAUSED}") from error

    def _note_progress(self, done: int, total: int) -> None:
        self._progress = (done, total)
