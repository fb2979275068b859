"""Commands that wait for an element: BLPOP, BLMOVE, BZPOPMIN, XREAD BLOCK, ...

Owns who waits for which keys, in the order of their coming; what they take is the commands'
(commands/lists.py, sorted_sets.py, streams.py).

W1  a key that got elements serves those who wait for it, the first one first, right after the whole
    command, EXEC or script that gave them, and before anybody else's next command. Of several such
    keys, the one that got them first serves first.
W2  what is taken for a session is a batch of its own, and its reply waits for it; what it is shown
    waits for whatever wrote that.
W3  a client that has disconnected takes nothing, also if the event loop has yet to report that; nor
    does one whose time is over.

Threading: the thread that owns the node.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Any, Final

from marram.commands.context import Awaited
from marram.commands.scores import score_of
from marram.commands.spec import Args, CommandError
from marram.foundation.coding.batch import DELETE, DELETE_RANGE, EXPIRE, Batch, Change, changes_of
from marram.foundation.coding.entry import entry_of
from marram.foundation.coding.slots import Slots, slot_of
from marram.foundation.protocol.replies import NULL_ARRAY, ErrorReply
from marram.server.node.deferred import UNBLOCKED, Deferred
from marram.server.node.watches import Place, places_of

if TYPE_CHECKING:
    from marram.server.node.node import Node
    from marram.server.node.rows import Row
    from marram.server.node.session import Session

NO_MORE_WRITES: Final = (
    "UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)"
)
_LONGEST_S: Final = 2**53 / 1000
_TAKES: Final = (DELETE, DELETE_RANGE, EXPIRE)


class _Waiter:
    """One command that waits."""

    __slots__ = ("command", "deferred", "places", "session", "timer", "wish")

    def __init__(self, session: Session, wish: Awaited, command: tuple[Row, list[bytes]]) -> None:
        self.session = session
        self.wish = wish
        self.command = command
        self.places = dict.fromkeys((session.keyspace, key) for key in wish.keys)
        self.deferred = Deferred()
        self.timer: Any = None


class Waiting:
    """The node's part. by_key: who waits; empty if nobody does."""

    def __init__(self, node: Node) -> None:
        self.by_key: dict[Place, dict[_Waiter, None]] = {}
        self._by_session: dict[Session, _Waiter] = {}
        self._mourned: dict[Place, int] = {}  # how many wait there who are told that a key is gone
        self._node = node
        self._ready: dict[Place, None] = {}
        self._is_serving = False

    def wait_for(self, wish: Awaited, timeout: bytes) -> Any:
        """The reply of an attempt for the session that asks, or one that comes later.

        timeout: seconds, 0 for as long as it takes. Raises CommandError.
        """
        timeout_s = score_of(timeout, "ERR timeout is not a float or out of range")
        if timeout_s < 0:
            raise CommandError("ERR timeout is negative")
        if timeout_s > _LONGEST_S:
            raise CommandError("ERR timeout is out of range")
        node, session = self._node, self._node.session
        reply = self._try(session, wish, wish.keys)
        if not _is_nothing(reply) or node.transactions.execution is not None:
            return reply
        assert node.notices.command is not None, "of the command that runs"
        waiter = _Waiter(session, wish, node.notices.command)
        self._by_session[session] = waiter
        for place in waiter.places:
            self.by_key.setdefault(place, {})[waiter] = None
            if wish.gone:
                self._mourned[place] = self._mourned.get(place, 0) + 1
        if timeout_s:
            waiter.timer = node.loop.call_later(timeout_s, lambda: self._end(waiter, NULL_ARRAY))
        waiter.deferred.on_cancel = lambda with_error: self._end(
            waiter, ErrorReply(UNBLOCKED) if with_error else NULL_ARRAY
        )
        node.update_guard()
        return waiter.deferred

    def note(self, changes: Iterable[Change]) -> None:
        """Changes are about to be made: some of them may be what somebody waits for."""
        for change in changes:
            for place in places_of(change, self.by_key):
                if change[0] not in _TAKES or place in self._mourned:
                    self._ready[place] = None

    def note_all(self) -> None:
        """Whatever is awaited may have changed."""
        self._ready.update(dict.fromkeys(self.by_key))

    def serve(self) -> None:
        """Give what came to those who wait for it (W1)."""
        if not self._ready or self._is_serving or self._node.transactions.execution is not None:
            return
        node = self._node
        before = node.session, node.waits_for
        self._is_serving = True
        try:
            while self._ready:  # what is moved on may be what others wait for
                place = next(iter(self._ready))
                del self._ready[place]
                for waiter in list(self.by_key.get(place, ())):
                    if not self._serve(waiter, place[1]) and place not in self._mourned:
                        break  # HOT: thousands may wait for one element
        finally:
            self._is_serving = False
            node.session, node.waits_for = before

    def drop(self, session: Session) -> None:
        """A session ended (W3)."""
        waiter = self._by_session.get(session)
        if waiter is not None:
            self._forget(waiter)

    def end_all(self) -> None:
        """The server stops: for everybody the time is over."""
        for waiter in list(self._by_session.values()):
            self._end(waiter, NULL_ARRAY)

    def end_writers(self) -> None:
        """No writes are taken any more."""
        for waiter in list(self._by_session.values()):
            if waiter.command[0].writes:
                self._end(waiter, ErrorReply(NO_MORE_WRITES))

    def end_moved(self, left: Slots) -> None:
        """Keys went to another group: whoever waits for one of them is sent there.

        left: the slots that are still here.
        """
        for waiter in list(self._by_session.values()):
            if not all(slot_of(key) in left for _, key in waiter.places):
                self._forget(waiter)
                self._node.resume(waiter.session, waiter.command[1], waiter.deferred)

    # -- private -----------------------------------------------------------------------------------

    def _serve(self, waiter: _Waiter, key: bytes) -> bool:
        """Give one who waits what it can take; whether there is anything, for whomever it is."""
        node, wish, view = self._node, waiter.wish, waiter.session.view
        node.session, node.waits_for, node.notices.command = waiter.session, 0, waiter.command
        view.begin(node.now_ms)
        held = view.stored(key)
        if held is not None and entry_of(held).type == wish.type:
            if not waiter.session.is_connected():
                return True  # the loop will report its end, which ends its wait (W3)
            try:
                reply = self._try(waiter.session, wish, [key])
            except Exception as error:
                reply = ErrorReply(node.refusal(error))
        else:
            reply = ErrorReply(wish.gone) if wish.gone else None
        if not _is_nothing(reply):
            self._forget(waiter)
            node.depend_on(view.reads_at)
            node.settle(waiter.deferred, reply, node.waits_for)
        return held is not None

    def _try(self, session: Session, wish: Awaited, keys: Args) -> Any:
        found = wish.attempt(session.view, keys)
        if not isinstance(found, Batch):
            return found
        self._node.append(session, changes_of(found))
        return found.reply

    def _end(self, waiter: _Waiter, reply: Any) -> None:
        if self._by_session.get(waiter.session) is waiter:
            self._forget(waiter)
            self._node.settle(waiter.deferred, reply)

    def _forget(self, waiter: _Waiter) -> None:
        if waiter.timer is not None:
            waiter.timer.cancel()
        del self._by_session[waiter.session]
        for place in waiter.places:
            if waiter.wish.gone:
                self._mourned[place] -= 1
                if not self._mourned[place]:
                    del self._mourned[place]
            waiters = self.by_key[place]
            del waiters[waiter]
            if not waiters:
                del self.by_key[place]
        self._node.update_guard()


def _is_nothing(reply: Any) -> bool:
    return reply is None or reply is NULL_ARRAY
