"""Run the server's command handlers on a store in this process, for db.hash() and the like.

The commands of one call run under the store's lock, and their changes are written at once. So no
other thread sees the store between two of them. A crash can't separate them either, because several
that write are one unit in the log (rule one-commit-per-call). The result, or the error, is returned
only once all that it depends on is committed.

Not here: what a handler does (marram.commands).
Threading: any thread.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final, TypeVar

from marram.api.embedded.key_methods import Wait
from marram.api.embedded.shields import shielded_read
from marram.commands import hash_deadlines, hashes, keys, lists, sets, sorted_sets
from marram.commands.call import Call
from marram.commands.spec import CommandError
from marram.errors import StoreFailed, StoreFull
from marram.foundation.arguments import check_value
from marram.foundation.coding.batch import Batch, Change, changes_of
from marram.foundation.env.api import Env
from marram.foundation.env.uninterrupted import shielded
from marram.foundation.native.bulks import Bulks
from marram.foundation.protocol.replies import ErrorReply, NullArray, Pairs, Reply, loose
from marram.storage.store.keyspace_reader import KeyspaceReader
from marram.storage.store.store import Store

T = TypeVar("T")

_COMMANDS: Final = {
    command.name.upper().encode(): command
    for family in (hashes, hash_deadlines, keys, lists, sets, sorted_sets)
    for command in family.COMMANDS
}


class Handlers:
    """Runs calls on one keyspace of a store."""

    __slots__ = ("_keyspace", "_position", "_store", "_wait")

    def __init__(self, store: Store, keyspace: int, wait: Wait) -> None:
        self._store = store
        self._keyspace = keyspace
        self._wait = wait
        self._position = 0  # guarded by the store's lock

    @property
    def _env(self) -> Env:
        env: Env = self._store.env
        return env

    def run(self, call: Call[T]) -> T:
        """Return the value of a call. Raises WrongType, the call's own errors, and as db.put()."""
        return self._run_several(call) if len(call.commands) > 1 else self._run(call)

    @shielded
    def _run_several(self, call: Call[T]) -> T:
        """Run a call under a shield, or a signal handler could run between two of its commands."""
        return self._run(call)

    @shielded_read
    def _run(self, call: Call[T]) -> T:
        if not call.commands:
            return call.read([])
        store = self._store
        store.group_commit.check_outermost()
        limit = store.options.max_value_bytes
        for command in call.commands:
            if max(map(len, command)) > limit:
                for element in _COMMANDS[command[0]].added_elements(command):
                    check_value(element, limit)
        position = 0
        try:
            with store.lock:
                if call.writes:
                    store.writer.wait_for_turn()
                    store.check_open()
                else:
                    store.group_commit.check_not_closed()
                self._position = 0
                try:
                    replies = self._replies(call.commands)
                finally:
                    position = self._position
        finally:
            self._wait(position)
        return call.read(replies)

    def append(self, changes: list[Change]) -> None:
        """Write a handler's changes as one batch."""
        if changes:
            self._depend_on(self._store.write(Batch(None, changes)))

    def _replies(self, commands: Sequence[Sequence[bytes]]) -> list[Reply]:
        # Read the clock once, so that no key expires between two commands.
        now_ms = self._store.now_ms()
        if len(commands) == 1 or sum(_COMMANDS[command[0]].writes for command in commands) < 2:
            return [self._reply(command, now_ms) for command in commands]
        writer = self._store.writer
        writer.begin_unit(sum(len(word) for command in commands for word in command))
        try:
            return [self._reply(command, now_ms) for command in commands]
        finally:
            self._depend_on(writer.end_unit())

    def _reply(self, command: Sequence[bytes], now_ms: int) -> Any:
        declared, reader = _COMMANDS[command[0]], self._store.shared_reader(self._keyspace)
        reader.begin(now_ms)
        try:
            reply = declared.run(reader, list(command))
        except CommandError as error:
            return ErrorReply(str(error))
        finally:
            self._depend_on(reader.reads_at)
            self._delete_expired(reader, declared.writes)
        if isinstance(reply, Batch):
            self.append(changes_of(reply))
            reply = reply.reply
        if isinstance(reply, Pairs):
            return reply.items
        if isinstance(reply, Bulks):
            return loose(reply)
        return None if isinstance(reply, NullArray) else reply

    def _delete_expired(self, reader: KeyspaceReader, writes: bool) -> None:
        """Delete the keys that a handler found expired, before its own changes are written.

        A key that was seen as expired must stay expired. A store that can't write at present just
        hides the key.
        """
        found, store = dict.fromkeys(reader.expired), self._store
        if found and not store.read_only and (writes or store.may_sweep()):
            with suppress(StoreFull, StoreFailed):
                self.append(store.expiry.expire_deletes(store.engine.spaces, found, reader.now_ms))

    def _depend_on(self, position: int) -> None:
        self._position = max(self._position, position)
