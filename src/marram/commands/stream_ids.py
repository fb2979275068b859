"""Stream arithmetic: parsing entry ids, how many entries to trim, and a consumer group's lag.

Clients write an id as "ms-seq". These functions return it in its stored form of 16 bytes, which
foundation/coding/streams.py defines.

Threading: pure functions.
"""

from __future__ import annotations

from typing import Final

from marram.commands.spec import SYNTAX, Args, CommandError, integer
from marram.foundation.coding.streams import LAST_ID, NO_ID, Group, Stream
from marram.foundation.native.digits import entry_id, next_id
from marram.foundation.thresholds import Thresholds

_MAX: Final = 2**64 - 1
_DIGITS_MAX: Final = 127  # including leading zeros
_INVALID: Final = "ERR Invalid stream ID specified as stream command argument"
_EXHAUSTED: Final = "ERR The stream has exhausted the last possible ID, unable to add more items"
TWO_TRIMS: Final = "ERR syntax error, MAXLEN and MINID options at the same time are not compatible"
NOT_ZERO: Final = "ERR The ID specified in XADD must be greater than 0-0"
_ROUGH_LIMIT: Final = 10_000  # entries that "~" trims at once, if no LIMIT says otherwise


def _part(text: bytes) -> int:
    number = int(text) if text.isdigit() and len(text) <= _DIGITS_MAX else _MAX + 1
    if number > _MAX:
        raise CommandError(_INVALID)
    return number


def id_of(text: bytes, missing: int = 0, may_end_in_star: bool = False) -> bytes:
    """Parse an id. missing: the sequence number to use if it has none. Raises CommandError."""
    ms, dash, rest = text.partition(b"-")
    if may_end_in_star and rest == b"*":
        return entry_id(_part(ms), 0)
    return entry_id(_part(ms), _part(rest) if dash else missing)


def bound(text: bytes, *, is_end: bool) -> bytes:
    """Parse one end of a range to an inclusive id: an id, "-", "+", or "(id" to exclude it."""
    if text in (b"-", b"+"):
        return NO_ID if text == b"-" else LAST_ID
    is_open = text[:1] == b"("
    found = id_of(text[1:] if is_open else text, _MAX if is_end else 0)
    if not is_open:
        return found
    if found == (NO_ID if is_end else LAST_ID):
        raise CommandError(f"ERR invalid {'end' if is_end else 'start'} ID for the interval")
    return before(found) if is_end else next_id(found)


def before(id_: bytes) -> bytes:
    """The id before this one, which must not be 0-0."""
    return (int.from_bytes(id_, "big") - 1).to_bytes(16, "big")


def new_id(wanted: bytes, last: bytes, now_ms: int) -> bytes:
    """XADD's id for "*", "ms-*" or a full id. Raises CommandError unless it is above `last`."""
    if last == LAST_ID:
        raise CommandError(_EXHAUSTED)
    too_small = "ERR The ID specified in XADD is equal or smaller than the target stream top item"
    if wanted == b"*":
        made = entry_id(now_ms, 0)
        return made if made > last else next_id(last)
    if wanted.endswith(b"-*"):
        found = id_of(wanted, may_end_in_star=True)
        if found[:8] == last[:8]:
            found = next_id(last)
        if found <= last or found[:8] != id_of(wanted, may_end_in_star=True)[:8]:
            raise CommandError(too_small)
        return found
    found = id_of(wanted)
    if found == NO_ID:
        raise CommandError(NOT_ZERO)
    if found <= last:
        raise CommandError(too_small)
    return found


class Trim:
    """How to trim a stream.

    length: MAXLEN. least: MINID, or None to trim by length. limit: the most entries to remove; 0
    for no limit. is_rough: "~". Redis then removes only whole nodes; their size is estimated here
    from the average size of an entry.
    """

    __slots__ = ("is_rough", "least", "length", "limit")

    def __init__(self, length: int, least: bytes | None, is_rough: bool, limit: int) -> None:
        self.length: int = length
        self.least: bytes | None = least
        self.is_rough: bool = is_rough
        self.limit: int = limit

    def excess(self, stream: Stream | None, limits: Thresholds, made: bytes | None = None) -> int:
        """How many of the oldest entries to remove. made: the id of an entry added just before."""
        if self.least is not None:
            trimmed = 0 if stream is None else stream.below(self.least)
            trimmed += made is not None and made < self.least
        else:
            there = 0 if stream is None else stream.count()
            trimmed = max(0, there + (made is not None) - self.length)
        if self.limit:
            trimmed = min(trimmed, self.limit)
        if self.is_rough and stream is not None and trimmed < stream.count() + (made is not None):
            # With "~", Redis trims only whole nodes of its tree, so estimate the entries in a node.
            # Don't count the ids, which take little space there.
            size_bytes = stream.weight() - len(NO_ID) * stream.count()
            together = (limits.stream_node_bytes or _MAX) * stream.count() // max(1, size_bytes)
            trimmed -= trimmed % max(1, min(together, limits.stream_node_entries or together))
        return trimmed


def trim_options(args: Args, at: int) -> tuple[Trim, int]:
    """Parse "MAXLEN|MINID [=|~] threshold [LIMIT count]"; also return the index after it."""
    by_id = args[at].upper() == b"MINID"
    at += 1
    is_rough = args[at : at + 1] == [b"~"]
    if args[at : at + 1] in ([b"~"], [b"="]):
        at += 1
    if at >= len(args):
        raise CommandError(SYNTAX)
    length, least = (0, id_of(args[at])) if by_id else (integer(args[at]), None)
    if length < 0:
        raise CommandError("ERR The MAXLEN argument must be >= 0.")
    at += 1
    if args[at : at + 1] and args[at].upper() == b"LIMIT" and at + 1 < len(args):
        limit = integer(args[at + 1])
        if limit < 0:
            raise CommandError("ERR The LIMIT argument must be >= 0.")
        if not is_rough:
            raise CommandError(
                "ERR syntax error, LIMIT cannot be used without the special ~ option"
            )
        return Trim(length, least, is_rough, limit), at + 2
    return Trim(length, least, is_rough, _ROUGH_LIMIT if is_rough else 0), at


# -- counting, as far as deleted entries allow it --------------------------------------------------


def _has_gaps_after(stream: Stream, id_: bytes) -> bool:
    """Whether XDEL may have left a gap at or after this id, behind the stream's first entry."""
    if id_ > stream.most_deleted:
        return False
    first = stream.end()
    return first is not None and first <= stream.most_deleted


def _added_up_to(stream: Stream, id_: bytes) -> int:
    """How many entries were ever added up to and including an id; -1 if that is unknown."""
    if not stream.added:
        return 0
    first = stream.end()
    if id_ == stream.last or (first is None and id_ < stream.last):
        return stream.added
    if id_ > stream.last or first is None:
        return -1
    if (stream.most_deleted == NO_ID or stream.most_deleted < first) and id_ <= first:
        return stream.added - stream.count() + (id_ == first)
    return -1


def read_after(stream: Stream, read: int, ids: list[bytes]) -> int:
    """Return a group's entries-read count after it receives these entries; -1 if unknown.

    read: the count before them, or -1. ids: ascending.
    """
    for at, id_ in enumerate(ids):
        # If no gap follows this entry, none follows a later one.
        if read >= 0 and not _has_gaps_after(stream, id_):
            return read + len(ids) - at
        read = _added_up_to(stream, id_)
    return read


def lag_of(stream: Stream, group: Group) -> int | None:
    """How many entries a group has not read yet; None if that is unknown."""
    if not stream.added:
        return 0
    read = group.read
    if read < 0 or _has_gaps_after(stream, group.last):
        read = _added_up_to(stream, group.last)
    return None if read < 0 else stream.added - read
