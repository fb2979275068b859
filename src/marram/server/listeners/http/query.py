"""Parses a request's URL: the key in its path, and its query parameters.

Both are percent-decoded exactly once, strictly, to bytes.

* A key is the one path segment after /v1/kv/. It may contain any bytes: %2F, %00 and .. are not
  special.
* A parameter that the route does not declare, or that is repeated, is refused. None is ignored.
* A cursor is opaque to clients, and is validated like any other input.

Not here: request bodies (bodies.py).
Threading: pure functions.
"""

from __future__ import annotations

import base64
import binascii
import re
from dataclasses import dataclass, replace
from typing import Final, NamedTuple
from urllib.parse import unquote_to_bytes

from marram.errors import InvalidArgument
from marram.foundation.arguments import check_key
from marram.foundation.coding.prefix import prefix_range
from marram.foundation.coding.slots import slot_of_range
from marram.server.listeners.http.api import Request
from marram.server.listeners.http.bodies import ENCODINGS, Limits, decode_base64
from marram.server.listeners.http.route import query_parameter
from marram.server.listeners.refused import bad_request
from marram.server.logs import shown

KV_PREFIX: Final = b"/v1/kv/"
DEFAULT_LIMIT: Final = 100
MAX_LIMIT: Final = 1000

KEY_PARAMETER: Final = {
    "name": "key",
    "in": "path",
    "required": True,
    "description": "The key: one path segment, percent-decoded once to bytes.",
    "schema": {"type": "string", "minLength": 1},
}
"""Declares what read_key() parses."""

ENCODING_PARAMETER: Final = query_parameter(
    "encoding", "How values are encoded in the response.", enum=list(ENCODINGS), default="base64"
)
"""Declares what read_encoding() parses."""

# HOT: `in` finds a number in bytes several times as fast as it finds bytes.
_PERCENT: Final = ord("%")
_SLASH: Final = ord("/")
_BAD_ESCAPE: Final = re.compile(rb"%(?![0-9A-Fa-f]{2})")
_FORWARD: Final = b"f"
_BACKWARD: Final = b"b"


@dataclass(frozen=True, slots=True)
class Range:
    """A page of GET /v1/kv: at most `limit` keys of [start, stop). stop: None for no bound.

    slot: the hash slot of the whole range, if all its keys share a {tag}; otherwise None.
    """

    start: bytes
    stop: bytes | None
    limit: int
    reverse: bool
    encoding: str
    slot: int | None

    @property
    def empty(self) -> bool:
        """Whether the range cannot contain any key."""
        return self.stop is not None and self.stop <= self.start

    def after(self, last: bytes) -> Range:
        """Return the rest of the range, after a page that ended with the key `last`."""
        if self.reverse:
            return replace(self, stop=last)
        return replace(self, start=last + b"\0")

    def cursor(self) -> str:
        """Return the cursor with which a client requests this range as its next page."""
        raw = _BACKWARD + (self.stop or b"") if self.reverse else _FORWARD + self.start
        return base64.urlsafe_b64encode(raw).decode().rstrip("=")


class WatchQuery(NamedTuple):
    """The parameters of GET /v1/watch.

    after: the position to resume after, or "". snapshot: begin with a copy of the existing keys.
    """

    prefix: bytes
    after: str
    snapshot: bool
    encoding: str


def read_query(request: Request) -> dict[str, bytes]:
    """Return the query parameters by name, decoded.

    Raises Refused if one is repeated, or is not declared by the request's route.
    """
    known = request.query_names
    query: bytes = request.scope["query_string"]
    given: dict[str, bytes] = {}
    # Skip empty pairs, as URL parsers do: a client that joins strings may leave a trailing &.
    for pair in filter(None, query.split(b"&")) if query else ():
        raw_name, _, raw_value = pair.partition(b"=")
        name = shown(_decode(raw_name.replace(b"+", b" ")))
        if name not in known:
            choices = f" (known: {', '.join(known)})" if known else ""
            raise bad_request(f"unknown parameter '{name}'{choices}")
        if name in given:
            raise bad_request(f"parameter '{name}' is given twice")
        given[name] = _decode(raw_value.replace(b"+", b" "))
    return given


def read_watch_query(request: Request) -> WatchQuery:
    """Parse the parameters of GET /v1/watch. Raises Refused."""
    given = read_query(request)
    after = given.get("after", b"").decode("latin-1")
    prefix = _bytes(given, "prefix") or b""
    return WatchQuery(prefix, after, _switch(given, "snapshot"), _encoding(given))


def read_key(request: Request, limits: Limits) -> bytes:
    """Return the key in the path /v1/kv/{key}. Raises Refused."""
    path: bytes = request.scope["raw_path"]
    segment = path[len(KV_PREFIX) :]
    if _SLASH in segment:
        raise bad_request("a key must be one path segment; write / in a key as %2F")
    try:
        return check_key(_decode(segment), limits.max_key_bytes)
    except InvalidArgument as error:
        raise bad_request(str(error)) from None


def read_encoding(request: Request) -> str:
    """Return the parameter `encoding`, which applies to the response's values. Raises Refused."""
    return _encoding(read_query(request))


def read_readiness(request: Request) -> tuple[bool, bool]:
    """Return the switches `reads` and `leader` of GET /readyz. Raises Refused."""
    given = read_query(request)
    return _switch(given, "reads"), _switch(given, "leader")


def read_after(request: Request) -> int:
    """Return `after` of GET /v1/recent: a time in milliseconds since 1970. Raises Refused."""
    text = read_query(request).get("after", b"0")
    if not text.isdigit() or len(text) > 18:
        raise bad_request("'after' must be a time, in milliseconds since 1970")
    return int(text)


def read_range(request: Request) -> Range:
    """Parse the parameters of GET /v1/kv. Raises Refused."""
    given = read_query(request)
    reverse = _switch(given, "reverse")
    prefix = _bytes(given, "prefix") or b""
    start, stop = prefix_range(prefix, _bytes(given, "start"), _bytes(given, "end") or None)
    slot = slot_of_range(prefix, start, stop)
    page = Range(start, stop, _limit(given), reverse, _encoding(given), slot)
    cursor = given.get("cursor")
    if not cursor:
        return page
    bound = _cursor_bound(cursor, reverse)
    if reverse:
        if stop is None or bound < stop:
            page = replace(page, stop=bound)
    elif bound > start:
        page = replace(page, start=bound)
    return page


# -- private ---------------------------------------------------------------------------------------


def _decode(raw: bytes) -> bytes:
    if _PERCENT not in raw:
        return raw
    if _BAD_ESCAPE.search(raw):
        raise bad_request(
            "a % in a URL must be followed by two hexadecimal digits; write %25 for %"
        )
    return unquote_to_bytes(raw)


def _bytes(given: dict[str, bytes], name: str) -> bytes | None:
    """Return the parameter `name`, or `name`_base64 decoded; None if neither is given."""
    encoded = given.get(name + "_base64")
    if encoded is None:
        return given.get(name)
    if name in given:
        raise bad_request(f"give '{name}' or '{name}_base64'")
    return decode_base64(encoded.decode("latin-1"), f"'{name}_base64'")


def _limit(given: dict[str, bytes]) -> int:
    text = given.get("limit", b"%d" % DEFAULT_LIMIT)
    if not text.isdigit() or len(text) > 9 or not 1 <= int(text) <= MAX_LIMIT:
        raise bad_request(f"'limit' must be a number from 1 to {MAX_LIMIT}")
    return int(text)


def _switch(given: dict[str, bytes], name: str) -> bool:
    text = given.get(name, b"false").lower()
    if text not in (b"true", b"1", b"false", b"0"):
        raise bad_request(f"'{name}' must be true or false")
    return text in (b"true", b"1")


def _encoding(given: dict[str, bytes]) -> str:
    encoding = given.get("encoding", b"base64").decode("latin-1")
    if encoding not in ENCODINGS:
        raise bad_request(f"'encoding' must be {' or '.join(ENCODINGS)}")
    return encoding


def _cursor_bound(cursor: bytes, reverse: bool) -> bytes:
    try:
        raw = base64.b64decode(cursor + b"=" * (-len(cursor) % 4), altchars=b"-_", validate=True)
    except (binascii.Error, ValueError):
        raise bad_request("'cursor' is not one this server gave") from None
    if raw[:1] not in (_FORWARD, _BACKWARD) or len(raw) < 2:
        raise bad_request("'cursor' is not one this server gave")
    if (raw[:1] == _BACKWARD) != reverse:
        raise bad_request("'cursor' belongs to a scan in the other direction")
    return raw[1:]
