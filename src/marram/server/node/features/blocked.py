"""Blocking commands: BLPOP, BLMOVE, BZPOPMIN, XREAD BLOCK and the like; and STEP.

A command that finds nothing is queued under each of its keys. Every write is passed to note(),
which marks the awaited keys as ready. serve() then retries the blocked commands of each ready key.

* Blocked clients are served right after the whole command, EXEC or script that added the elements,
  before any other command runs. Keys are served in the order in which they became ready, and the
  clients of one key in the order in which they blocked.
* Each consumer group of a stream has a queue of its own. Serving a queue stops as soon as nothing
  is left for it, so a write costs the same however many workers are idle.
* A pop for a blocked client is a batch of its own, and the reply waits until that is committed. A
  reply that only reads waits for the batch that wrote the data.
* A client that has timed out or disconnected pops nothing, even if the event loop has not reported
  the disconnect yet. Nor does one whose user has lost the permission while it waited.

A STEP of a queue or a lock may also wait for a time: the end of a job's delay, or of a lease. So
its key has an alarm. If the first waiter can make progress when the alarm fires, that waiter gets a
null reply, and its client repeats the request through all checks. In case that client never does,
the next waiter is woken too, but only after _PASS_ON_MS: normally one waiter wakes for one job.

A stream that consumers wait for has an alarm too, at its deadline. Its deletion cannot be awaited,
because a key that expires in a table of the lsm engine may never get one.

Not here: what each command pops (commands/lists.py, commands/sorted_sets.py, commands/streams.py).
Threading: the node's thread.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from itertools import islice
from typing import Final

from marram.commands.context import ANY_TYPE, Awaited
from marram.commands.scores import score_of
from marram.commands.spec import Args, CommandError
from marram.commands.steps import Wait
from marram.foundation.coding.batch import (
    DELETE,
    DELETE_RANGE,
    EDIT,
    EXPIRE,
    PUT,
    Batch,
    Change,
    changes_of,
)
from marram.foundation.coding.entry import Stored, deadline_of, entry_of
from marram.foundation.coding.queue_keys import key_to_wake
from marram.foundation.coding.slots import Slots, slot_of
from marram.foundation.coding.streams import NO_GROUP
from marram.foundation.protocol.replies import NULL_ARRAY, ErrorReply, Reply
from marram.server.node.clients import Resume
from marram.server.node.command_table import CommandEntry
from marram.server.node.deferred import UNBLOCKED, Answer, Deferred
from marram.server.node.features.notifications import Notices
from marram.server.node.features.tracking import Tracking
from marram.server.node.features.watches import KeyId, affected_keys
from marram.server.node.key_slots import OWN_CLIENT
from marram.server.node.loop import Timer
from marram.server.node.session import Session
from marram.server.node.state import Append, NodeState

NO_MORE_WRITES: Final = (
    "UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)"
)
_STREAM_DELETED: Final = "UNBLOCKED the stream key no longer exists"
_LONGEST_S: Final = 2**53 / 1000
_PASS_ON_MS: Final = 20
_ALARM_MAX_MS: Final = 3_600_000
_DELETIONS: Final = (DELETE, DELETE_RANGE, EXPIRE)


class _Waiter:
    """One blocked command."""

    __slots__ = ("awaited", "command", "deferred", "key_ids", "session", "timer")

    def __init__(
        self, session: Session, awaited: Awaited, command: tuple[CommandEntry, list[bytes]]
    ) -> None:
        self.session = session
        self.awaited = awaited
        self.command = command
        self.key_ids = {(session.keyspace, key): None for key in awaited.keys}
        self.deferred = Deferred()
        self.timer: Timer | None = None


_Queue = OrderedDict[_Waiter, None]
"""Waiters, oldest first. A plain dict would search for its first key past all deleted ones."""


class BlockedCommands:
    """The blocked commands.

    by_key: the queues of each awaited key; empty if none is blocked.
    ready: the keys whose commands serve() has yet to retry.
    """

    def __init__(
        self,
        node: NodeState,
        notices: Notices,
        tracking: Tracking,
        append: Append,
        resume: Resume,
        on_change: Callable[[], None],
    ) -> None:
        """on_change: called when a command blocks or is unblocked."""
        self._on_change = on_change
        # A key has a queue for each consumer group, and one under b"" for all other commands.
        self._by_key: dict[KeyId, dict[bytes, _Queue]] = {}
        self.by_key: Mapping[KeyId, object] = self._by_key
        self._by_session: dict[Session, _Waiter] = {}
        # (due time in ms, timer) for each key that a STEP waits for, and each stream that expires.
        self._alarms: dict[KeyId, tuple[int, Timer]] = {}
        self._node = node
        self._notices = notices
        self._tracking = tracking
        self._append = append
        self._resume = resume
        self.ready: OrderedDict[KeyId, None] = OrderedDict()
        self._is_serving = False

    def wait_for(self, awaited: Awaited, timeout: bytes) -> Answer:
        """Try the current session's command; if it finds nothing, block it and return a Deferred.

        In a transaction or a script it never blocks.
        timeout: seconds, as the client sent them; 0 for no limit. Raises CommandError.
        """
        timeout_s = score_of(timeout, "ERR timeout is not a float or out of range")
        if timeout_s < 0:
            raise CommandError("ERR timeout is negative")
        if timeout_s > _LONGEST_S:
            raise CommandError("ERR timeout is out of range")
        node, session = self._node, self._node.session
        reply = self._try(session, awaited, awaited.keys)
        if not _is_nothing(reply) or node.execution is not None:
            return NULL_ARRAY if isinstance(reply, Wait) else reply
        assert self._notices.command is not None, "the running command was recorded"
        waiter = _Waiter(session, awaited, self._notices.command)
        self._by_session[session] = waiter
        for key_id in waiter.key_ids:
            queues = self._by_key.setdefault(key_id, {})
            queues.setdefault(awaited.group, OrderedDict())[waiter] = None
            if isinstance(reply, Wait):
                self._set_alarm(key_id, reply.ms)
            elif awaited.group:
                with node.store.lock:
                    self._await_expiry(key_id, session.reader.stored(key_id[1]))
        if timeout_s:
            waiter.timer = node.loop.call_later(timeout_s, lambda: self._end(waiter, NULL_ARRAY))
        waiter.deferred.on_cancel = lambda with_error: self._end(
            waiter, ErrorReply(UNBLOCKED) if with_error else NULL_ARRAY
        )
        self._on_change()
        return waiter.deferred

    def note(self, changes: Iterable[Change]) -> None:
        """Mark the awaited keys that these changes affect as ready. Call it before the write."""
        for change in changes:
            for key_id in affected_keys(change, self.by_key):
                if key_id in self._alarms or self._may_unblock(change, key_id):
                    self.ready[key_id] = None
            key = key_to_wake(change[2]) if self._alarms and change[0] == PUT else None
            if key is not None and (change[1], key) in self._alarms:
                self.ready[change[1], key] = None

    def note_all(self) -> None:
        """Mark every awaited key as ready."""
        self.ready.update(dict.fromkeys(self.by_key))

    def serve(self) -> None:
        """Retry the commands that are blocked on the ready keys."""
        if not self.ready or self._is_serving or self._node.execution is not None:
            return
        node = self._node
        before = node.session, node.reply_position
        self._is_serving = True
        try:
            # Serving a BLMOVE can make another key ready.
            while self.ready:
                key_id, _ = self.ready.popitem(last=False)
                for queue in list(self._by_key.get(key_id, {}).values()):
                    self._serve_queue(queue, key_id[1])
        finally:
            self._is_serving = False
            node.session, node.reply_position = before

    def drop(self, session: Session) -> None:
        """Forget the blocked command of a session that ended."""
        waiter = self._by_session.get(session)
        if waiter is not None:
            self._forget(waiter)

    def end_all(self) -> None:
        """Time out every blocked command, because the server is stopping."""
        for waiter in list(self._by_session.values()):
            self._end(waiter, NULL_ARRAY)

    def end_writers(self) -> None:
        """Fail the blocked commands that write, because this node no longer accepts writes.

        A former leader disconnects Redis clients instead, as Sentinel does. Their workers reconnect
        after a disconnect, but many treat an error reply as fatal.
        """
        for waiter in [each for each in self._by_session.values() if each.command[0].writes]:
            is_own = waiter.session.lib_name == OWN_CLIENT or waiter.command[0].name == "step"
            if self._node.is_member and not is_own:
                self._forget(waiter)
                waiter.session.close()
            else:
                self._end(waiter, ErrorReply(NO_MORE_WRITES))

    def end_moved(self, remaining: Slots) -> None:
        """Rerun the commands whose keys moved to another shard, so that they are redirected.

        Those in other keyspaces than 0 are rerun too, and refused: no key can arrive there.
        remaining: the slots that this shard still has.
        """
        for waiter in list(self._by_session.values()):
            if any(keyspace or slot_of(key) not in remaining for keyspace, key in waiter.key_ids):
                self._forget(waiter)
                self._resume(waiter.session, waiter.command[1], waiter.deferred)

    # -- private -----------------------------------------------------------------------------------

    def _may_unblock(self, change: Change, key_id: KeyId) -> bool:
        """Whether a change of a key may end the wait of a command other than a step."""
        kind, _, _, ops, takes_away, _ = change
        if kind in _DELETIONS:
            # Deleting a key ends only the waits of consumer groups, with an error. Other commands
            # keep waiting.
            return any(self._by_key[key_id])
        if kind == EDIT and takes_away:
            # A pop, a delivery or an XACK unblocks no command. XGROUP DESTROY does: the group's
            # blocked consumers get an error.
            return ops is not None and ops[0] == NO_GROUP
        return True

    def _serve_queue(self, queue: _Queue, key: bytes) -> None:
        """Retry the waiters of a queue, oldest first and each at most once, while data is left.

        The queue may change meanwhile. It is copied in growing parts, so the cost is
        linear in the waiters that are tried: thousands may wait for one element.
        """
        tried: set[_Waiter] = set()
        while waiters := [each for each in islice(queue, 2 * len(tried) + 2) if each not in tried]:
            for waiter in waiters:
                if waiter in queue and not self._serve(waiter, key):
                    return
            tried.update(waiters)

    def _serve(self, waiter: _Waiter, key: bytes) -> bool:
        """Retry one blocked command. Return whether the next one of its queue may try too."""
        user, (entry, args) = waiter.session.user, waiter.command
        if not user.is_free and user.denies(entry.command, args) is not None:
            self._forget(waiter)
            # The user has lost the permission. Running the command again produces the ACL error.
            self._resume(waiter.session, args, waiter.deferred)
            return True
        node, awaited, reader = self._node, waiter.awaited, waiter.session.reader
        node.session, node.reply_position = waiter.session, 0
        self._notices.command = waiter.command
        reader.begin(node.now_ms)
        is_step = awaited.type == ANY_TYPE
        last = node.store.last if is_step else 0
        # Under the store's lock, reading a large value never raises Postponed (large_values.py).
        with node.store.lock:
            stored = None if is_step else reader.stored(key)
        reply: Reply | Wait
        if is_step or (stored is not None and entry_of(stored).type == awaited.type):
            if not waiter.session.is_connected():
                # The loop will report the disconnect, which ends the wait.
                return True
            try:
                reply = self._retry(waiter, key)
            except Exception as error:
                reply = ErrorReply(node.refusal(error))
        else:
            reply = ErrorReply(_STREAM_DELETED) if awaited.group else None
        if not isinstance(reply, Wait) and not _is_nothing(reply):
            self._forget(waiter)
            if self._tracking.by_session:
                self._tracking.note_read(waiter.session, entry, args)
            node.depend_on(reader.reads_at)
            node.settle(waiter.deferred, reply, node.reply_position)
        if is_step and node.store.last == last:
            wait_ms = reply.ms if isinstance(reply, Wait) else _PASS_ON_MS
            self._set_alarm((waiter.session.keyspace, key), wait_ms)
            return False
        if awaited.group:
            self._await_expiry((waiter.session.keyspace, key), stored)
            return not _is_nothing(reply)
        return is_step or stored is not None

    def _retry(self, waiter: _Waiter, key: bytes) -> Reply | Wait:
        """Try a blocked command on one key, with the ack level of its request."""
        node, session = self._node, waiter.session
        # HOT: without an ack level, this saves the four interpreted calls of an empty context.
        if session.request.acks is None:
            with node.store.lock:
                return self._try(session, waiter.awaited, [key])
        with node.role.level_of(session), node.store.lock:
            return self._try(session, waiter.awaited, [key])

    def _await_expiry(self, key_id: KeyId, stream: Stored | None) -> None:
        if stream is not None and (deadline_ms := deadline_of(stream)):
            self._set_alarm(key_id, deadline_ms + 1 - self._node.now_ms)

    def _set_alarm(self, key_id: KeyId, wait_ms: int) -> None:
        """Make sure that the key's alarm fires within `wait_ms`, if the key has waiters."""
        wait_ms = min(wait_ms, _ALARM_MAX_MS)
        at_ms, before = self._node.now_ms + wait_ms, self._alarms.get(key_id)
        if key_id in self._by_key and (before is None or at_ms < before[0]):
            if before is not None:
                before[1].cancel()
            timer = self._node.loop.call_later(wait_ms / 1000, lambda: self._ring(key_id))
            self._alarms[key_id] = at_ms, timer

    def _ring(self, key_id: KeyId) -> None:
        """Handle a key's alarm: retry its consumers, or wake its first STEP if that can proceed."""
        del self._alarms[key_id]
        node, queues = self._node, self._by_key[key_id]
        node.begin_turn()
        waiter = next(iter(next(iter(queues.values()))))
        # A stream's alarm outlasts its consumers if a plain XREAD still waits for the key.
        if any(queues) or waiter.awaited.type != ANY_TYPE:
            self.ready[key_id] = None
            self.serve()
            return
        waiter.session.reader.begin(node.now_ms)
        found = None
        # On an error the waiter is woken, and gets the error when it repeats its request.
        with suppress(Exception), node.store.lock:
            found = waiter.awaited.attempt(waiter.session.reader, [key_id[1]])
        if not isinstance(found, Wait):
            self._end(waiter, NULL_ARRAY)
        self._set_alarm(key_id, found.ms if isinstance(found, Wait) else _PASS_ON_MS)

    def _try(self, session: Session, awaited: Awaited, keys: Args) -> Reply | Wait:
        found = awaited.attempt(session.reader, keys)
        if isinstance(found, Batch):
            self._append(session, changes_of(found))
            found = found.reply
        reply: Reply | Wait = found
        return reply

    def _end(self, waiter: _Waiter, reply: Reply) -> None:
        if self._by_session.get(waiter.session) is waiter:
            self._forget(waiter)
            self._node.settle(waiter.deferred, reply)

    def _forget(self, waiter: _Waiter) -> None:
        if waiter.timer is not None:
            waiter.timer.cancel()
        del self._by_session[waiter.session]
        for key_id in waiter.key_ids:
            queues, group = self._by_key[key_id], waiter.awaited.group
            del queues[group][waiter]
            if not queues[group]:
                del queues[group]
            if not queues:
                del self._by_key[key_id]
                if key_id in self._alarms:
                    self._alarms.pop(key_id)[1].cancel()
        self._on_change()


def _is_nothing(reply: Reply | Wait) -> bool:
    return reply is None or reply is NULL_ARRAY or isinstance(reply, Wait)
