"""The pipeline through which every command runs, whatever its protocol: check, run, write, reply.

A listener opens a session for each client. In each turn of its event loop it calls begin_turn()
once, and then execute() for each command:

    reply = node.execute(session, args)
    if type(reply) is Deferred: wait for it, and run nothing else of this session until then
    else: send it, in order, once store.committed >= node.reply_position

A command takes these steps, which _attempt() lists:

    1  find the command's entry
    2  check, in Redis's order: the arity is right, the session is logged in, MULTI and the ACL
       allow it, no script is busy, this node serves its slot, the store accepts writes, subscriber
       mode allows it, and its keys and elements are valid
    3  hold it back during a pause, or queue it inside MULTI
    4  run its handler, and write the batch that this returns (runner.py)
    5  serve the blocked commands that waited for that batch

The fast path takes only steps 4 and 5. It is for data commands and scripts whose arity and keys are
right, while `needs_checks` is set neither on the session nor on the node. Without it, execute()
takes nearly three times as long for a GET. Clients that wait, track keys or monitor refuse no
command, so they set only `is_observed`, and leave the fast path open. A follower has `needs_checks`
set, because it redirects clients. If that is the only reason, the reads of READONLY sessions still
take the fast path.

execute() never raises because of what a client sent; it returns an ErrorReply. A refused command
changes nothing, and inside MULTI it makes EXEC fail. Clients send MULTI and ACKS together with the
writes that they apply to, so if one of these is refused, those writes do not run either.

Pipeline is one of the layers of a node (state.py). Node creates the parts that it calls.

Not here: the handlers (commands/, server/control/), and bytes and sockets (server/listeners/).
Threading: the node's thread, which is the only one that writes to the store. Background work
returns to it through Loop.call_soon_threadsafe().
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import partial
from typing import Final

from marram.commands.spec import CommandError, Support
from marram.errors import Error
from marram.foundation.coding.slots import slot_of
from marram.foundation.protocol.replies import NO_REPLY, ErrorReply, Reply
from marram.server.node.access.rights import User
from marram.server.node.clients import CHANGE_USERS, reads_keys
from marram.server.node.command_table import (
    CommandEntry,
    unknown_command,
    unknown_subcommand,
    wrong_arity,
)
from marram.server.node.deferred import Answer, Deferred
from marram.server.node.features.feeds import Feeds
from marram.server.node.features.logins import Logins
from marram.server.node.features.observers import Observers
from marram.server.node.features.snapshots import Snapshots
from marram.server.node.features.users import no_permission
from marram.server.node.key_slots import OWN_CLIENT
from marram.server.node.maintenance.upkeep import Upkeep
from marram.server.node.pubsub import Channels
from marram.server.node.runner import Runner
from marram.server.node.session import AckRequest, Push, Session
from marram.server.node.state import CLOSED, OUT_OF_MEMORY
from marram.server.node.units.libraries import Libraries
from marram.server.node.units.scripts import Scripts
from marram.server.node.units.transactions import Transactions, exec_abort

_logger = logging.getLogger("marram.server.node")

_DEBUG_OFF: Final = (
    'ERR DEBUG command not allowed. If the enable-debug-command option is set to "local", you can '
    "run it from a local connection, otherwise you need to set this option in the configuration "
    "file, and then restart the server."
)
_NOAUTH: Final = "NOAUTH Authentication required."
_NOT_IN_MULTI: Final = "ERR Command not allowed inside a transaction"
_IN_REFUSED_MULTI: Final = (
    "NOPERM this user has no permissions to run the 'multi' command, so no command runs until EXEC"
)
_REFUSED_MULTI_S: Final = 2.0
"""How long a connection may stay in a MULTI that was refused, before it is closed."""
_REDIRECTS: Final = ("MOVED ", "CROSSSLOT ", "CLUSTERDOWN ", "TRYAGAIN ")
"""The codes of the errors that a cluster client acts on. EXEC passes them on unchanged."""
_ROUTING: Final = (
    "cluster|myid",
    "cluster|slots",
    "cluster|share",
    "cluster|feed",
    "position",
    "snapshot|close",
)
"""These commands show ids, addresses, slots and positions, but no keys, and change no data."""
_SUBSCRIBED: Final = (
    "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are "
    "allowed in this context"
)
_FROM_BROWSERS: Final = (b"post", b"host:")
"""The first words of HTTP requests. A browser that sends them was tricked into connecting here."""


class Pipeline(Runner):
    """Opens sessions, and runs their requests."""

    # The subclass Node (server/assembly.py) creates these parts.
    logins: Logins
    channels: Channels
    shard_channels: Channels
    transactions: Transactions
    scripts: Scripts
    libraries: Libraries
    snapshots: Snapshots
    feeds: Feeds
    observers: Observers
    upkeep: Upkeep

    # `needs_checks` is set only because this node is a follower, and it answers stale reads.
    _serves_stale_reads: bool

    # -- sessions ----------------------------------------------------------------------------------

    def open_session(
        self,
        address: str,
        local_address: str,
        push: Push,
        close: Callable[[], None],
        user: User | None = None,
    ) -> Session:
        """Open a session. address, local_address: "host:port". push, close: see Session.

        user: the client has logged in as this user already.
        """
        self.begin_turn()
        session = Session(
            self.clients.next_id(),
            address,
            local_address,
            push,
            close,
            self._readers[0],
            self.now_ms,
            user or self.users.default,
        )
        if user is not None:
            session.log_in(user)
        elif not self.logins.required:
            self.logins.accept(session)
        self.clients.add(session)
        return session

    def close_session(self, session: Session) -> None:
        """End a session, and release everything that it holds. Idempotent."""
        if self.clients.remove(session):
            self.transactions.forget(session)
            # HOT: each HTTP or gRPC request has a session, and these checks save 4 % of it.
            if session.subscriptions:
                self.channels.drop(session)
                self.shard_channels.drop(session)
            if session.snapshots:
                self.snapshots.close_all(session)
            self.feeds.drop(session)
            self.waiting.drop(session)
            self.tracking.drop(session)
            if session.monitoring:
                self.monitors.drop(session)
            session.end()

    def disconnect(self, session: Session) -> None:
        """Disconnect a client once its replies so far are sent.

        Another client's session ends at once, so that later commands no longer list it.
        """
        close = session.close
        if session is not self.session:
            self.close_session(session)
        close()

    def describe(self, session: Session) -> str:
        """Return a session's line in CLIENT LIST."""
        return session.describe(self.now_ms, *self.tracking.describe(session))

    # -- the turn ----------------------------------------------------------------------------------

    def execute(self, session: Session, args: list[bytes]) -> Answer:
        """Run one command; args[0] is its name. Sets `reply_position`. Never raises.

        A Deferred that it returns is not done yet.
        """
        entry = self._spellings.get(args[0])
        if entry is not None and self._takes_fast_path(session, entry, args):
            self.reply_position, self.session = 0, session
            reply = self.run(session, entry, args)
            session.depends_on = max(session.depends_on, self.reply_position)
            if self.is_observed and self.waiting.ready:
                self.waiting.serve()
        else:
            if session.has_modifiers:
                self._begin_request(session, args)
            reply = self._attempt(session, args)
        if type(reply) is Deferred:
            if not reply.done:
                return self._silenced(session, reply)
            self.depend_on(reply.reply_position)
            reply = reply.reply
        return NO_REPLY if session.is_silent else reply

    def _takes_fast_path(self, session: Session, entry: CommandEntry, args: list[bytes]) -> bool:
        """Whether no check could refuse this command, and nothing holds it back."""
        if session.needs_checks or not entry.least <= len(args) <= entry.most:
            return False
        if self.needs_checks and not self._is_stale_read(session, entry):
            return False
        if not entry.fast_path:
            return entry.is_script and self.served is None
        # Check for a failure here: another thread can make the store fail at any time, so
        # `needs_checks` may not show it yet.
        if entry.writes and self._writer.group_commit.failure is not None:
            return False
        # Check the size limit too, because `needs_checks` does not follow the store's size between
        # two ticks.
        if entry.adds and self._writer.room.max_bytes and not self._writer.room.has_credit():
            return False
        if self._check_values and entry.adds and self._check_elements(entry, args) is not None:
            return False
        if entry.many_keys:
            return self.served is None and self.check_keys(entry, args) is None
        return 0 < len(args[1]) <= self._max_key_bytes and (
            self.served is None or (session.keyspace == 0 and self.served[slot_of(args[1])] > 0)
        )

    def _is_stale_read(self, session: Session, entry: CommandEntry) -> bool:
        """Whether a follower answers this command from its own data, instead of redirecting it."""
        return (
            self._serves_stale_reads
            and session.is_readonly
            and not (entry.may_write or entry.is_script)
            and self._writer.group_commit.failure is None
        )

    # -- the steps ---------------------------------------------------------------------------------

    def _begin_request(self, session: Session, args: list[bytes]) -> None:
        """Apply a preceding ACKS, CLIENT CACHING or CLIENT REPLY SKIP to this request."""
        entry = self.find(args)
        name = args[0].lower().decode("latin-1")
        if session.queue is not None:
            # Inside MULTI, the modifiers apply to the whole transaction, so EXEC takes them.
            # A refused command is not in the queue, and may have been the write.
            writes = session.queue_refused or any(
                self._may_change(session, each, words) for each, words in session.queue
            )
            session.begin_request(name == "exec" and writes, name in ("exec", "discard"))
        else:
            writes = entry is not None and self._may_change(session, entry, args)
            session.begin_request(writes, name not in ("client", "multi"))

    def _may_change(self, session: Session, entry: CommandEntry, args: list[bytes]) -> bool:
        """Whether a command writes, or is a script that is not known to only read."""
        if entry.is_script and len(args) > 1:
            return self._may_write(entry, args)
        return self.is_write(session, entry)

    def _may_write(self, entry: CommandEntry, args: list[bytes]) -> bool:
        """Whether a call may write. A script or function with the flag no-writes does not."""
        if entry.name in CHANGE_USERS:
            return not self.settings.users_file
        if not (entry.is_script and entry.may_write):
            return entry.may_write
        if entry.name == "fcall":
            return not self.libraries.only_reads(args[1])
        return not self.scripts.only_reads(args[1], is_text=entry.name == "eval")

    def _attempt(self, session: Session, args: list[bytes]) -> Answer:
        """Run a request, or run it again after a wait (rule modifiers-stay-with-the-request)."""
        self.reply_position, self.session = 0, session
        entry = self.find(args)
        if entry is None:
            reply: Answer = self._unknown(session, args)
        elif (refusal := self._check(session, entry, args)) is not None:
            reply = self._reject(session, entry, refusal)
        elif entry.control and entry.name == "forwarded":
            # Only the command inside it is held, counted and shown, and may block the session.
            reply = entry.run(self._context, args)
        elif self._is_held(session, entry, args):
            reply = self.clients.hold(session, entry, args)
        elif session.queue is not None and not entry.run_in_multi:
            reply = self.transactions.enqueue(session, entry, args)
        elif session.has_modifiers and session.request.acks is not None:
            reply = self._run_with_acks(session, entry, args)
        else:
            reply = self.run(session, entry, args)
        if type(reply) is ErrorReply and entry is not None:
            self._stop_writes_behind(session, entry, reply)
        session.depends_on = max(session.depends_on, self.reply_position)
        if self.waiting.ready:
            self.waiting.serve()
        return reply

    def _stop_writes_behind(self, session: Session, entry: CommandEntry, error: ErrorReply) -> None:
        """If the failed command is ACKS or MULTI, keep its writes from running without it."""
        if session.queue is not None or not session.authenticated:
            return
        if entry.name == "acks":
            refusal = f"{error.text}; a write does not run after a refused ACKS"
            session.modify_next(
                session.next_request._replace(acks=AckRequest(0, False, 0, refusal))
            )
        elif entry.name == "multi" and error.code == "NOPERM":
            session.begin_multi()
            session.queue_refused = True
            # A client may send no EXEC after this error, and put the connection back into its pool.
            self.loop.call_later(_REFUSED_MULTI_S, partial(_close_if_in, session, session.queue))

    def _is_held(self, session: Session, entry: CommandEntry, args: list[bytes]) -> bool:
        """Whether a command must wait: for a pause, a leader, or work on a large collection."""
        return (self.needs_checks or self.served is not None) and (
            self.clients.holds(session, entry, args)
            or self.large_values.holds(session, entry, args)
        )

    def _run_with_acks(self, session: Session, entry: CommandEntry, args: list[bytes]) -> Answer:
        last, acks = self.store.last, session.request.acks
        if acks is not None and acks.refusal:
            return self._reject(session, entry, acks.refusal)
        try:
            with self.role.level_of(session):
                reply = self.run(session, entry, args)
                could_write = not (self.role.write_refusal or isinstance(reply, ErrorReply))
                if could_write and self.store.last == last and not isinstance(reply, Deferred):
                    # The command changed nothing, but it may be the retry of a write that no
                    # replica has yet. Write an empty batch, so that the reply still waits for the
                    # ack level.
                    self.append(session, [])
                return reply
        except CommandError as error:
            return self._reject(session, entry, str(error))
        except Error as error:
            return self._reject(session, entry, self.refusal(error))

    def _check(self, session: Session, entry: CommandEntry, args: list[bytes]) -> str | None:
        """Return the error that refuses a command, or None. The checks are in Redis's order."""
        if not entry.least <= len(args) <= entry.most:
            return wrong_arity(entry.name)
        if self.closed:
            return CLOSED
        if entry.name == "debug" and not self.settings.debug_commands:
            return _DEBUG_OFF
        if not session.authenticated and not entry.no_auth:
            return _NOAUTH
        if session.queue is not None and entry.no_multi:
            return _NOT_IN_MULTI
        if not session.user.is_free:
            denied = session.user.denies(entry.command, args)
            if denied is not None and not _is_for_routing(session, entry):
                session.last_command = entry
                self.users.note(session, denied, session.user.name)
                return no_permission(denied)
            if session.queue_refused and not entry.run_in_multi and self._lacks_multi(session):
                return _IN_REFUSED_MULTI
        # HOT: a server that works, and the leader of the only shard, skip _check_node().
        may_refuse = (
            self.needs_checks
            or self.served is not None
            or self.role.write_refusal
            or self._writer.group_commit.failure is not None
        )
        if may_refuse and (refusal := self._check_node(session, entry, args)):
            return refusal
        room = self._writer.room
        if room.max_bytes and self._denies_oom(session, entry) and room.is_stuck(self.store.engine):
            return OUT_OF_MEMORY
        if session.in_subscriber_mode and not entry.subscriber_mode:
            return _SUBSCRIBED.format(entry.name)
        if self._check_values and entry.adds:
            return self.check_keys(entry, args) or self._check_elements(entry, args)
        return self.check_keys(entry, args)

    def _lacks_multi(self, session: Session) -> bool:
        multi = self.commands.lookup(b"multi")
        return multi is not None and session.user.denies(multi, [b"multi"]) is not None

    def _check_node(self, session: Session, entry: CommandEntry, args: list[bytes]) -> str:
        """Return why the node's role or state refuses a command; "" if it does not."""
        if self.scripts.is_busy and not _runs_during_script(entry, args):
            return self.scripts.busy_refusal
        is_routed = self.is_member or self.needs_checks
        refusal = self.router.redirect(session, entry, args) if is_routed else ""
        failure = self.store.failure
        if (
            failure is not None
            and self.is_write(session, entry)
            and not refusal.startswith("MOVED")
        ):
            return f"MISCONF the store failed and must be reopened: {failure}"
        if refusal or self.clients.is_leaderless:
            return refusal
        if self.role.write_refusal and self.is_write(session, entry):
            return self.role.write_refusal
        is_refused = self.role.read_refusal and reads_keys(entry, session.queue or ())
        return self.role.read_refusal if is_refused else ""

    def _check_elements(self, entry: CommandEntry, args: list[bytes]) -> str | None:
        """Return why a collection element is too long, or None.

        A string's final size is known only after its handler has run, so runner.py checks that.
        """
        limit = self.store.options.max_value_bytes
        if max(map(len, args)) > limit and any(
            len(element) > limit for element in entry.command.added_elements(args)
        ):
            return f"ERR value is longer than {limit} bytes"
        return None

    def _denies_oom(self, session: Session, entry: CommandEntry) -> bool:
        """Whether Redis's clients expect OOM above the memory limit, even if nothing would grow.

        Any other command runs, and the store judges its batch (rule freeing-has-room).
        """
        if entry.name == "exec":
            return any(queued.adds for queued, _ in session.queue or ())
        return entry.adds and entry.command.support is not Support.OWN

    def _unknown(self, session: Session, args: list[bytes]) -> Reply:
        if args[0].lower() in _FROM_BROWSERS:
            _logger.warning(
                "client %s speaks HTTP to the RESP port, and is disconnected", session.address
            )
            session.close()
            return NO_REPLY
        if (container := self.commands.find(args[0])) is not None:
            return self._reject(session, container, unknown_subcommand(args))
        return self._reject(session, None, unknown_command(args))

    def _reject(self, session: Session, entry: CommandEntry | None, refusal: str) -> ErrorReply:
        """Refuse a command without running it. Inside MULTI, this makes EXEC fail."""
        self.reply_position = 0
        if entry is not None:
            entry.rejected += 1
        if entry is not None and entry.name == "exec":
            self.transactions.forget(session)
            if not refusal.startswith(_REDIRECTS):
                refusal = exec_abort(refusal)
        elif session.queue is not None:
            session.queue_refused = True
        return self._error(refusal)

    def refuse_command(self, session: Session, entry: CommandEntry, refusal: str) -> ErrorReply:
        """Refuse a command without running it. _reject() for uncompiled callers."""
        return self._reject(session, entry, refusal)

    def _silenced(self, session: Session, reply: Deferred) -> Deferred:
        """Drop a deferred reply when it comes, if CLIENT REPLY OFF or SKIP asks for that."""
        if not session.is_silent:
            return reply
        silent = Deferred()
        reply.on_done(lambda value: self.settle(silent, NO_REPLY if session.is_silent else value))
        return silent

    def resume(self, session: Session, args: list[bytes], deferred: Deferred) -> None:
        """Run a held command from the start, and resolve the deferred with its reply."""
        self.begin_turn()
        reply = self._attempt(session, args)
        if isinstance(reply, Deferred):
            later = reply
            later.on_done(lambda value: self.settle(deferred, value, later.reply_position))
        else:
            self.settle(deferred, reply, self.reply_position)

    # -- the flags ---------------------------------------------------------------------------------

    def roles_changed(self) -> None:
        """Called when the node's role changes whether it refuses or redirects commands."""
        self.commands.guard_writes(bool(self.role.write_refusal))
        if self.role.write_refusal:
            self.waiting.end_writers()
        self._update_needs_checks()

    def _update_needs_checks(self) -> None:
        """Recompute `needs_checks`.

        A part that owns one of these inputs gets this method as its `on_change` callback, and
        changes the input only in its own methods. It is also called after a change of the
        settings or of the role, and in every tick, because redirects_clients and is_stuck() are
        derived from state that can change without notice.
        """
        may_stop_reads = (
            self.clients.paused
            or bool(self.role.read_refusal)
            or self.scripts.is_busy
            or bool(self.large_values.moving)
            or self.closed
            or self.store.room.is_stuck(self.store.engine)
        )
        self.needs_checks = may_stop_reads or self.router.redirects_clients
        self._serves_stale_reads = not may_stop_reads and self.router.serves_stale_reads

    def _update_is_observed(self) -> None:
        """Recompute `is_observed`. The parts that own its inputs call this at each change."""
        self.is_observed = bool(
            self.waiting.by_key
            or self.tracking.by_session
            or self.notices.classes
            or self.monitors.sessions
        )


def _is_for_routing(session: Session, entry: CommandEntry) -> bool:
    """Whether marram's own client needs a command for any user, as when a node forwards."""
    return entry.name in _ROUTING and session.lib_name == OWN_CLIENT


def _runs_during_script(entry: CommandEntry, args: list[bytes]) -> bool:
    """Whether a command may run while a script is busy."""
    if entry.name == "shutdown":
        return [word.upper() for word in args[1:]] == [b"NOSAVE"]
    return "allow_busy" in entry.command.flags


def _close_if_in(session: Session, queue: object) -> None:
    """Close a session that is still in the MULTI with this queue."""
    if session.queue is queue:
        session.close()
