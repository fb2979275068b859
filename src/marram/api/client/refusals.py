"""Error replies as exceptions: the server's words, this library's tree.

Owns the mapping of codes to classes; not which codes there are (marram.server).

Threading: pure functions.
"""

from __future__ import annotations

import re

from marram.api.client.route import Redirected
from marram.errors import (
    Behind,
    Conflict,
    Corruption,
    CrossSlot,
    Error,
    InvalidArgument,
    LogGone,
    NoReplicas,
    NotLeader,
    OutcomeUnknown,
    ReadOnly,
    ServerError,
    StoreFailed,
    StoreFull,
)
from marram.foundation.coding.entry import WrongType
from marram.foundation.protocol.replies import ErrorReply

_PRIMARY = re.compile(r"the primary at (\S+)$")

_CLASSES: dict[str, type[Error]] = {
    "CONFLICT": Conflict,
    "CORRUPTION": Corruption,
    "CROSSSLOT": CrossSlot,
    "LOGGONE": LogGone,
    "MISCONF": StoreFailed,
    "NOPOSITION": Behind,
    "NOREPLICAS": NoReplicas,
    "NOTLEADER": NotLeader,
    "OOM": StoreFull,
    "OUTCOMEUNKNOWN": OutcomeUnknown,
    "READONLY": ReadOnly,
    "WRONGTYPE": WrongType,
}


def refusal(reply: ErrorReply) -> Error:
    """The exception that an error reply means; ServerError where its code means nothing special."""
    if reply.code in ("MOVED", "CLUSTERDOWN", "TRYAGAIN"):
        address = reply.text.rpartition(" ")[2]
        host, _, port = address.rpartition(":")
        if ":" in host:  # "::1:7379", as Redis has it
            address = f"[{host}]:{port}"
        return Redirected(reply.text, address if reply.code == "MOVED" else None)
    kind = StoreFull if reply.is_full else _CLASSES.get(reply.code)
    if kind is None:
        is_limit = reply.text.startswith(("ERR key is ", "ERR value is longer "))
        return InvalidArgument(reply.text[4:]) if is_limit else ServerError(reply.text)
    primary = _PRIMARY.search(reply.text) if kind is ReadOnly else None
    if primary is not None:
        return NotLeader(reply.text.partition(" ")[2], primary[1])
    return kind(reply.text.partition(" ")[2] or reply.text)
