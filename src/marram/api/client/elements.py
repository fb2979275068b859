"""Hashes, lists, sets and sorted sets over a connection.

Their calls come from handles/element_calls.py. If a call has several commands, this module puts
them between MULTI and EXEC, so that they are atomic on the server too. A command with more
arguments than a server accepts is split into several commands.

Threading: pure functions.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import reduce
from itertools import chain, islice
from operator import add
from typing import TypeVar

from marram.api.client.calls import MAX_ARGUMENTS
from marram.api.client.refusals import check_modifier, refusal
from marram.commands.call import Call
from marram.errors import InvalidArgument, ProtocolError, Unsupported
from marram.foundation.protocol.replies import ErrorReply, Reply

T = TypeVar("T")


def in_one_step(call: Call[T]) -> Call[T]:
    """Wrap a call so that it runs atomically, and so that error replies raise exceptions."""
    if any(len(command) > MAX_ARGUMENTS for command in call.commands):
        call = _in_parts(call)
    if len(call.commands) < 2:
        return call._replace(read=lambda replies: call.read(_answers(replies)))

    def read(replies: list[Reply]) -> T:
        check_modifier(replies, call.writes)
        *_, found = _answers(replies)
        if not isinstance(found, list) or len(found) != len(call.commands):
            raise ProtocolError("EXEC did not answer every command")
        return call.read(_answers(found))

    return call._replace(commands=[(b"MULTI",), *call.commands, (b"EXEC",)], read=read)


def _in_parts(call: Call[T]) -> Call[T]:
    """Split a call's long commands. Each must be a name, a key, and then elements or pairs.

    Raises Unsupported for SRETAIN, whose parts would remove each other's members.
    """
    if call.commands[0][0] == b"SRETAIN":
        raise Unsupported(
            f"the operand of `&=` must not have more than {MAX_ARGUMENTS - 2} members at a server; "
            "nothing was changed. `members -= members.copy() - other` has no limit, but is not "
            "atomic"
        )
    # The size is even, so that no pair of arguments is split.
    size = MAX_ARGUMENTS - 2
    parts = [
        [[name, key, *rest[at : at + size]] for at in range(0, len(rest), size)]
        for name, key, *rest in call.commands
    ]

    def read(replies: list[Reply]) -> T:
        left = iter(replies)
        return call.read([_joined(list(islice(left, len(each)))) for each in parts])

    return call._replace(commands=list(chain.from_iterable(parts)), read=read)


def _joined(replies: list[Reply]) -> Reply:
    """Combine the replies to the parts of a split command: add counts, and concatenate lists."""
    for reply in replies:
        if not isinstance(reply, int | list):
            return reply
    joined: Reply = reduce(add, replies)
    return joined


def _answers(replies: Sequence[Reply]) -> list[Reply]:
    """Return the replies, or raise the first error among them.

    Plain ERR replies are left in, for the call to interpret, unless a key or value is too long.
    """
    for reply in replies:
        if isinstance(reply, ErrorReply):
            error = refusal(reply)
            if reply.code != "ERR" or isinstance(error, InvalidArgument):
                raise error
    return list(replies)
