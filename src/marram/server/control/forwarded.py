"""FORWARDED: runs a command for an HTTP or gRPC request that another node has received.

    FORWARDED password replicas on-disk timeout-ms most-bytes GET k     [the value, 1-42]

The reply has the command's own reply and its exact position, or is the command's error. POSITION
would not do, because it may name a later commit, and a watch after it could then skip changes.

* The command is checked, held back and counted as if it had come alone. So every user may send
  FORWARDED, and gains no permission by it.
* The password is checked each time, because a node keeps its connections for many requests. A wrong
  one logs the session out, so that the next guess has to pass the limits of a login.
* replicas, on-disk, timeout-ms: the ack level, as for ACKS; replicas is 0 for the server's own.
* most-bytes: a longer string is replaced by its length; 0 for no limit.

Not here: the node that sends it (listeners/forward.py).
Threading: a control handler, which runs on the node's thread.
"""

from __future__ import annotations

from typing import Final

from marram.commands.grammar import declare
from marram.commands.spec import SYNTAX, Args, Command, Support
from marram.foundation.protocol.replies import ErrorReply, Reply
from marram.server.control.context import Context
from marram.server.node.deferred import Answer, Deferred
from marram.server.node.features.logins import WRONG

_COMMANDS: Final = (b"GET", b"PEXPIRETIME", b"EXISTS", b"SET", b"DEL", b"COMMITIF")


def _forwarded(context: Context, args: Args) -> Answer:
    """See this module's header. The pipeline calls this handler directly, so it must not raise."""
    node, session = context.node, context.session
    numbers, command = args[2:6], list(args[6:])
    if command[0] not in _COMMANDS or not all(n.isdigit() and len(n) < 10 for n in numbers):
        return ErrorReply(SYNTAX)
    if not session.user.accepts(args[1]):
        node.logins.refuse(session, session.user.name.encode(errors="surrogateescape"))
        session.log_out(node.users.default)
        return ErrorReply(WRONG)
    replicas, on_disk, timeout_ms, most_bytes = map(int, numbers)
    if replicas or session.has_modifiers:
        node.replication.waits.ask_level(replicas, timeout_ms, on_disk=bool(on_disk))

    def with_position(reply: Reply, sequence: int) -> Reply:
        if isinstance(reply, ErrorReply):
            return reply
        position = node.router.position_text(sequence or node.store.committed)
        if isinstance(reply, bytes) and 0 < most_bytes < len(reply):
            reply = len(reply)
        return [reply, position.encode()]

    answer = node.execute(session, command)
    if not isinstance(answer, Deferred):
        return with_position(answer, node.reply_position)
    later, whole = answer, Deferred()

    def on_done(reply: Reply) -> None:
        node.settle(whole, with_position(reply, later.reply_position), later.reply_position)

    later.on_done(on_done)
    return whole


COMMANDS: Final[tuple[Command, ...]] = (
    declare(
        "marram",
        "forwarded",
        _forwarded,
        -8,
        "noscript no_multi skip_monitor skip_slowlog",
        "password replicas:integer on-disk:integer timeout:integer most-bytes:integer command "
        "arg...",
        "Runs a command for another node's HTTP or gRPC request; gives its reply and position.",
        since="0.11.0",
        note="Only for the nodes of a cluster; it may change in any release.",
        support=Support.OWN,
        control=True,
        is_for_all=True,
    ),
)
