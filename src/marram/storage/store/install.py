"""Taking over the state of another store: what a replica does that is too far behind, or astray.

Owns the course of it and its end; not the files (the engine's Replacement), nor the switch
(generations.py).

The rows come in table order, as many at a time as one likes, and become the files of a generation
of a number far above the present one. Until finish() the store goes on as it is, and whatever cuts
it short, an error, abort(), a crash, leaves that. finish() makes a log which goes on from the new
state, switches `version`, and then the map. A crash at any point leaves the old state or the new.

I1  the log of the new generation says that it follows none (previous length 0): so recovery knows
    a log that was made for an installation whose switch never came, and does not replay it.
I2  only a store that holds nothing takes over another store's id.

Threading: one thread uses an Installation; the store's readers go on beside it. abort() from any.
"""

from __future__ import annotations

import threading

from marram.errors import InvalidArgument, StoreFull
from marram.foundation.coding.batch import KEYSPACES
from marram.foundation.env import layout
from marram.storage.engines.contract import SPACE_ERRORS, Origin
from marram.storage.engines.sstable.block import TOMBSTONE, Row
from marram.storage.log.writer import LogWriter
from marram.storage.store.invalidation import invalidating_all
from marram.storage.store.recovery import header_at
from marram.storage.store.store import Store

_NUMBER_LIMIT = 2**63

# How many generations the store may go through by itself while the rows arrive.
_ROOM = 1000


class Installation:
    """The state of another store being taken over; a store.Arrival."""

    def __init__(
        self, store: Store, origin: Origin, epoch: int = 0, *, is_committed: bool = True
    ) -> None:
        """Begin to take over the state of another store, as of `origin`.

        epoch: of that store, where it is above that of its last batch. is_committed: False where
        readers wait until commit.set_bound() says that replicas have all of it.
        Raises InvalidArgument: another one is under way, or the origin is not to be taken;
        OSError; StoreFailed, Closed.
        """
        store.check_open()
        self._store = store
        self._origin = origin
        self._epoch = epoch
        self._is_committed = is_committed
        self._lock = threading.Lock()  # one of add(), finish(), abort() at a time
        self._is_over = False
        with store.lock:
            if store.installation is not None:
                raise InvalidArgument("another installation is under way")
            _check_origin(store, origin)
            self._number = store.group_commit.log.number + _ROOM
            self._replacement = store.engine.begin_replacement(
                store.checkpointer.context, self._number, origin
            )
            store.installation = self

    def add(self, rows: list[Row]) -> None:
        """Take the next rows, which come in table order: by keyspace, then by key.

        Raises InvalidArgument: not rows of a store, or out of order; StoreFull; OSError: whichever
        it is, the installation is over. Closed: the store was closed.
        """
        with self._lock:
            self._check()
            try:
                _check_rows(rows)
                self._replacement.add(rows)
            except OSError as error:
                self._end()
                if error.errno in SPACE_ERRORS:
                    raise StoreFull(f"no room for a copy: {error}") from error
                raise
            except BaseException:
                self._end()
                raise

    def finish(self) -> None:
        """All rows are there: make them the store's state, durably. Blocks.

        The store's position is the origin's then. What waits for later ones gets OutcomeUnknown.
        Raises StoreFull, Corruption, OSError: the old state goes on; StoreFailed: which of them a
        reopening finds is not known; Closed.
        """
        store, origin = self._store, self._origin
        with self._lock:
            self._check()
            try:
                self._replacement.finish()
                with store.generations.held():
                    self._check()
                    if store.group_commit.log.number >= self._number:
                        raise InvalidArgument("too many generations began meanwhile")
                    with store.refusing("the state of another store is being taken over"):
                        self._switch()
                        store.taken_over(origin)
            except OSError as error:
                if error.errno in SPACE_ERRORS:
                    raise StoreFull(f"no room for a copy: {error}") from error
                raise
            finally:
                self._end()

    def _switch(self) -> None:
        """Make the new generation the active one. The old one is held, and writes are refused.

        Raises OSError: the old generation goes on; StoreFailed.
        """
        store, origin, number = self._store, self._origin, self._number
        group_commit, generations = store.group_commit, store.generations
        group_commit.wait(store.last, None, True)
        old = group_commit.take_log()
        header = header_at(origin, number, max(self._epoch, origin.epoch, store.epoch))
        new: LogWriter | None = None
        try:
            new = LogWriter.create(store.env, store.directory, header, 0)
            store.logs.configure(new)
            layout.write_version(store.env, store.directory, number)
            with self._replacement.switching() as take_over:
                generations.switch_version(number)
                with (
                    store.lock, invalidating_all(store.writer.version_writer),
                    store.history.restarting(header) as old_logs,
                ):  # fmt: skip
                    take_over()
                    group_commit.restart(
                        new, origin.sequence, header.epoch, is_committed=self._is_committed
                    )
            old_number = generations.activate(number, origin.sequence, origin.store_id)
            store.logs.close_ended(old)
            store.env.remove(layout.checkpoint_path(store.directory, old_number))
            for log_number in old_logs:
                store.env.remove(layout.log_path(store.directory, log_number))
            store.history.close_removed(old_logs)
        except BaseException as error:
            if generations.named == number or group_commit.failure is not None:
                # The new generation may be the one that counts, so none of its files is removed.
                group_commit.give_log(error=error)
                group_commit.check_not_failed()
            store.logs.abandon(number, new, error)
            raise

    def abort(self) -> None:
        """Give it up: the files go, the store goes on as it is. Idempotent, also after finish()."""
        with self._lock:
            self._end()

    def files(self) -> frozenset[str]:
        """Names, in the folder of the tables, of what was written so far."""
        return self._replacement.files()

    def _check(self) -> None:
        self._store.check_open()
        if self._is_over:
            raise InvalidArgument("the installation is over")

    def _end(self) -> None:
        if not self._is_over:
            self._is_over = True
            self._replacement.end()
            self._store.installation = None


def _check_origin(store: Store, origin: Origin) -> None:
    """Raises InvalidArgument: no state of a store that this one may become."""
    store_id, epoch, sequence, time_ms, chain = origin
    if len(store_id) != 16:
        raise InvalidArgument(f"a store id of {len(store_id)} bytes")
    if not (
        all(0 <= number < _NUMBER_LIMIT for number in (epoch, sequence, time_ms))
        and 0 <= chain < 2**32
    ):
        raise InvalidArgument(f"the origin {tuple(origin[1:])} is out of range")
    if store_id != store.store_id and store.last:  # I2
        raise InvalidArgument(
            f"the rows are of store {store_id.hex()}, and this is {store.store_id.hex()}"
        )


def _check_rows(rows: list[Row]) -> None:
    """What the writer of tables takes on trust; it checks order and ranges. Raises
    InvalidArgument."""
    for keyspace, key, _, _, type_ in rows:
        if not 0 <= keyspace < KEYSPACES:
            raise InvalidArgument(f"keyspace {keyspace} out of range")
        if type_ == TOMBSTONE:
            raise InvalidArgument(f"a row without a value: {key!r}")
