"""MIGRATE: moving keys to another server without blocking other clients.

A background thread sends the keys from a snapshot, with RESTORE. It first waits until the snapshot
is committed, so the target never gets data that a crash here could undo.

A key is then deleted here only if it has not changed since the snapshot. A key that was written in
the meantime is sent again, until the timeout. After any failure the key stays here.

Not here: the connection to the target, which the server provides (Copies.connect).
Threading: the node's thread; the exchange with the target in the thread of a Work.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Final, NamedTuple, Protocol

from marram.commands.spec import CommandError
from marram.errors import ProtocolError
from marram.foundation.coding.collections import by_clock
from marram.foundation.coding.entry import entry_of, flat
from marram.foundation.knobs import knob
from marram.foundation.protocol.replies import OK, ErrorReply, Reply
from marram.server.node.deferred import Deferred
from marram.server.node.runner import Runner
from marram.server.node.session import Session
from marram.server.node.work import Work
from marram.storage.engines.contract import Pin
from marram.storage.interchange.rdb import payload_of

# MIGRATE sends about this many bytes of values before it reads the target's replies.
_PIECE_BYTES: Final = knob("node.migration.piece_bytes", 1 << 20)
_PAUSE_POLL_S: Final = 0.01
_NO_ANSWER: Final = "IOERR error or timeout {} target instance"


class Target(Protocol):
    """A blocking connection to another server, for use in a background thread."""

    def exchange(self, commands: Sequence[Sequence[bytes]]) -> list[Reply]:
        """Send commands and return their replies. Raises OSError, ProtocolError."""
        ...

    def close(self) -> None:
        """Close the connection. Idempotent."""
        ...


class MigrateRequest(NamedTuple):
    """The arguments of MIGRATE. login: the arguments for AUTH; empty for no login."""

    host: str
    port: int
    keys: tuple[bytes, ...]
    database: int
    timeout_ms: int
    copies: bool
    replaces: bool
    login: tuple[bytes, ...]


class Migration:
    """One MIGRATE command in progress."""

    def __init__(
        self,
        node: Runner,
        connect: Callable[[str, int, float], Target],
        session: Session,
        move: MigrateRequest,
    ) -> None:
        self.deferred: Deferred = Deferred()
        self._node = node
        self._connect = connect
        self._session = session
        self._keyspace = session.keyspace
        self._move = move
        self._target: Target | None = None
        self._until_ns = node.env.monotonic_ns() + move.timeout_ms * 1_000_000
        self._work = Work(node.env, node.loop, "marram-migrate")
        self._send(move.keys, replaces=move.replaces)

    def _send(self, keys: Sequence[bytes], *, replaces: bool) -> None:
        """Take a snapshot, and send the keys from it in the background."""
        pin = self._node.store.snapshot()
        self._work.do(partial(self._exchange, pin, keys, replaces), partial(self._sent, pin))

    def _sent(self, pin: Pin, outcome: tuple[list[bytes], str] | Exception) -> None:
        """Delete the keys that the target has received, and resend those that changed since."""
        store = self._node.store
        if self._node.clients.is_in_pause and not self._move.copies:
            # The deletion is a write, and none may follow the reply to CLIENT PAUSE.
            self._node.loop.call_later(_PAUSE_POLL_S, partial(self._sent, pin, outcome))
            return
        try:
            if isinstance(outcome, Exception):
                self._end(ErrorReply(self._refusal(outcome)))
                return
            moved, refusal = outcome
            changed: list[bytes] = []
            if not self._move.copies:
                keyspace = self._keyspace
                changed = [key for key in moved if store.changed_since(pin, [(keyspace, key)], ())]
                refusal = self._delete([key for key in moved if key not in changed]) or refusal
        finally:
            store.release(pin)
        if refusal:
            self._end(ErrorReply(refusal))
        elif not changed:
            self._end(OK)
        elif self._node.env.monotonic_ns() > self._until_ns:
            self._end(ErrorReply("IOERR keys were not moved: they kept changing until the timeout"))
        else:
            self._send(changed, replaces=True)

    def _delete(self, keys: list[bytes]) -> str:
        """Delete keys by running DEL. Return the error, or "" on success."""
        node = self._node
        node.begin_turn()
        node.session, node.reply_position = self._session, 0
        if not keys or node.role.write_refusal:
            return node.role.write_refusal if keys else ""
        entry = node.commands.find(b"del")
        assert entry is not None
        node.select(self._session, self._keyspace)
        try:
            with node.role.level_of(self._session):
                reply = node.run(self._session, entry, [b"DEL", *keys])
        except CommandError as error:
            return str(error)
        return reply.text if isinstance(reply, ErrorReply) else ""

    def _end(self, reply: Reply) -> None:
        if self._target is not None:
            self._work.do(self._target.close, lambda _: None)
        self._node.settle(self.deferred, reply, self._node.reply_position)

    def _refusal(self, error: Exception) -> str:
        # An error of a socket has no file name, unlike a failed read of the store.
        if isinstance(error, ProtocolError) or (isinstance(error, OSError) and not error.filename):
            return _NO_ANSWER.format("connecting to" if self._target is None else "talking to")
        return self._node.refusal(error)

    # -- in a thread -------------------------------------------------------------------------------

    def _exchange(self, pin: Pin, keys: Sequence[bytes], replaces: bool) -> tuple[list[bytes], str]:
        """Send keys to the target. Return (the keys that it accepted, its first error or "").

        A key that no longer exists here counts as accepted.
        """
        self._node.store.wait(pin.position)  # send nothing that a crash could undo
        move = self._move
        if self._target is None:
            self._target = self._connect(move.host, move.port, move.timeout_ms / 1000)
            first = [(b"AUTH", *move.login)] if move.login else []
            for reply in self._target.exchange([*first, (b"SELECT", b"%d" % move.database)]):
                if isinstance(reply, ErrorReply):
                    return [], _target_error(reply)
        moved: list[bytes] = []
        refusal = ""
        for piece in self._commands(pin, keys, replaces):
            replies = self._target.exchange([command for _, command in piece])
            for (key, _), reply in zip(piece, replies, strict=True):
                if isinstance(reply, ErrorReply):
                    refusal = refusal or _target_error(reply)
                else:
                    moved.append(key)
        return moved, refusal

    def _commands(
        self, pin: Pin, keys: Sequence[bytes], replaces: bool
    ) -> Iterator[list[tuple[bytes, Sequence[bytes]]]]:
        """Yield lists of (key, command for the target), about _PIECE_BYTES at a time."""
        now_ms, pause, size = self._node.store.now_ms, self._node.env.pause, 0
        piece: list[tuple[bytes, Sequence[bytes]]] = []
        for key in keys:
            stored = pin.get(self._keyspace, key)
            value, deadline_ms, type_ = (
                flat(entry_of(stored), pause) if stored is not None else (b"", 1, 0)
            )
            left_ms = deadline_ms - now_ms() if deadline_ms else 0
            if deadline_ms and left_ms <= 0:
                # The key is expired or missing. RESTORE would read a TTL of 0 as "never expires".
                command: Sequence[bytes] = (b"DEL", key) if replaces else (b"EXISTS", key)
            else:
                ahead_ms = self._node.store.clock.ahead_ms
                payload = payload_of(type_, by_clock(type_, value, -ahead_ms), pause)
                size += len(payload)
                options = (b"REPLACE",) if replaces else ()
                command = (b"RESTORE", key, b"%d" % left_ms, payload, *options)
            piece.append((key, command))
            if size > _PIECE_BYTES:
                yield piece
                piece, size = [], 0
        if piece:
            yield piece


def _target_error(reply: ErrorReply) -> str:
    return f"ERR Target instance replied with error: {reply.text}"
