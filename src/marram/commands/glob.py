"""Redis's glob patterns over bytes: KEYS, SCAN MATCH, PSUBSCRIBE, CONFIG GET.

    *       any bytes, also none            ?       any one byte
    [abc]   one byte of a set               [a-c]   one of a range, inclusive, in either order
    [^a]    one byte not in the set         \\x      the byte x itself, also within a set

A set that is not closed ends with the pattern. A backslash at the end matches a backslash.

Matching never backtracks. The pattern is split at its stars into parts, and each part is searched
for once, from where the previous one ended: its leftmost match leaves the most room for the rest.
Compiling costs O(pattern). Matching costs O(string) for literal parts, and O(part * string) bit
operations, 30 at a time, for parts with `?` or sets.

There is no recursion, and memory is proportional to the sizes of the pattern and the string. A
pattern longer than MAX_PATTERN_BYTES is rejected.

Threading: a compiled Glob is immutable; share it freely.
"""

from __future__ import annotations

import re
from typing import Final

from marram.commands.spec import CommandError
from marram.foundation.native.bytewise import find

MAX_PATTERN_BYTES: Final = 1 << 20

# One token: stars, `?`, a set, an escaped byte, or a run of plain bytes. A set's members are pairs
# `\\x`, ranges `a-x` (whatever x is) and bytes, so neither `\\]` nor `a-]` closes it.
_TOKEN: Final = re.compile(
    rb"\*+|\?|\[\^?(?:\\.|[^\]\\]-.|[^\]])*+\]?|\\.|[^*?\[\\]+|\\", re.DOTALL
)

_STAR: Final = ord("*")
_ANY: Final = ord("?")
_OPEN: Final = ord("[")
_CLOSE: Final = ord("]")
_ESCAPE: Final = ord("\\")
_DASH: Final = ord("-")

_FIRST_STEP: Final = 64

_ALL: Final = (1 << 256) - 1
# Patterns share these masks of single bytes, so that a long pattern needs little memory.
_ONLY: Final = tuple(1 << byte for byte in range(256))

Part = bytes | tuple[int, ...]
"""The text between two stars: literal bytes, or for each position a bit mask of allowed bytes."""


class Glob:
    """A compiled pattern.

    prefix: every match starts with it; it may be b"". literal: the only match, or None if there may
    be several. Raises CommandError if the pattern is longer than MAX_PATTERN_BYTES.

    >>> Glob(b"user:*:[ab]").matches(b"user:17:b")
    True
    >>> Glob(b"user:*").prefix
    b'user:'
    >>> Glob(b"a\\\\*").literal
    b'a*'
    """

    __slots__ = ("_first", "_last", "_middle", "_min_size", "literal", "prefix")

    def __init__(self, pattern: bytes) -> None:
        if len(pattern) > MAX_PATTERN_BYTES:
            raise CommandError(f"ERR a pattern must have at most {MAX_PATTERN_BYTES} bytes")
        parts = _parse(pattern)
        self._first = parts[0]
        self._last: Part | None = parts[-1] if len(parts) > 1 else None
        self._middle = [part for part in parts[1:-1] if part]
        self._min_size = 0
        for part in parts:
            self._min_size += len(part)
        first = parts[0]
        alone = len(parts) == 1
        self.literal: bytes | None = first if alone and isinstance(first, bytes) else None
        self.prefix: bytes = first if isinstance(first, bytes) else _plain_start(first)

    def matches(self, string: bytes) -> bool:
        """Whether the whole string matches the pattern."""
        size = len(string)
        first = self._first
        last = self._last
        if size < self._min_size or (last is None and size != len(first)):
            return False
        if not _fits(first, string, 0):
            return False
        if last is None:
            return True
        stop = size - len(last)
        if not _fits(last, string, stop):
            return False
        at = len(first)
        for part in self._middle:
            at = _find(part, string, at, stop)
            if at < 0:
                return False
            at += len(part)
        return True

    def matching(self, strings: list[bytes]) -> list[bytes]:
        """Return those of the strings that match."""
        return [string for string in strings if self.matches(string)]


def _parse(pattern: bytes) -> list[Part]:
    """Split a pattern at each run of stars. The first and the last part may be empty."""
    parts: list[Part] = []
    plain: list[bytes] = []
    sets: list[int] | None = None
    for token in _TOKEN.findall(pattern):
        kind = token[0]
        if kind == _STAR:
            parts.append(b"".join(plain) if sets is None else tuple(sets))
            plain, sets = [], None
            continue
        if kind in (_ANY, _OPEN):
            if sets is None:
                sets = [_ONLY[byte] for byte in b"".join(plain)]
            sets.append(_ALL if kind == _ANY else _set(token))
            continue
        literal = token[1:] if kind == _ESCAPE and len(token) > 1 else token
        if sets is None:
            plain.append(literal)
        else:
            sets += [_ONLY[byte] for byte in literal]
    parts.append(b"".join(plain) if sets is None else tuple(sets))
    return parts


def _set(token: bytes) -> int:
    """The bit mask of the bytes in a set. The token starts with `[` and may lack its `]`."""
    negated = token[1:2] == b"^"
    allowed = 0
    at = 2 if negated else 1
    end = len(token)
    while at < end:
        byte = token[at]
        if byte == _ESCAPE and at + 1 < end:
            at += 1
            allowed |= 1 << token[at]
        elif byte == _CLOSE:
            break
        elif at + 2 < end and token[at + 1] == _DASH:
            low, high = sorted((byte, token[at + 2]))
            allowed |= (2 << high) - (1 << low)
            at += 2
        else:
            allowed |= 1 << byte
        at += 1
    return _ALL & ~allowed if negated else allowed


def _plain_start(sets: tuple[int, ...]) -> bytes:
    """The literal prefix of a part with sets."""
    start = bytearray()
    for allowed in sets:
        if allowed.bit_count() != 1:
            break
        start.append(allowed.bit_length() - 1)
    return bytes(start)


def _fits(part: Part, string: bytes, at: int) -> bool:
    """Whether the part matches at offset `at`. The string must be long enough."""
    if isinstance(part, bytes):
        return not part or string.startswith(part, at)
    for allowed in part:
        if not allowed >> string[at] & 1:
            return False
        at += 1
    return True


def _find(part: Part, string: bytes, start: int, stop: int) -> int:
    """The offset of the first match of the part that lies within [start, stop), or -1."""
    if isinstance(part, bytes):
        return find(string, part, start, stop)
    # Double the window each time, so the cost depends on the distance to the match, not on the
    # length of the string.
    step = _FIRST_STEP
    last = stop - len(part)
    while start <= last:
        place = _find_near(part, string, start, min(step, last - start + 1))
        if place >= 0:
            return place
        start += step
        step *= 2
    return -1


def _find_near(part: tuple[int, ...], string: bytes, start: int, places: int) -> int:
    """The offset of the first match that begins in [start, start + places), or -1."""
    # Bit p of `possible` is set while the part may begin at start + p. Each step checks one byte of
    # the part at all offsets at once. `rows` caches, per set, which bytes of the string are in it.
    text = string[start : start + places + len(part) - 1][::-1]
    possible = (1 << places) - 1
    rows: dict[int, int] = {}
    for offset, allowed in enumerate(part):
        if allowed == _ALL:
            continue
        row = rows.get(allowed)
        if row is None:
            row = rows[allowed] = int(text.translate(_digits(allowed)), 2)
        possible &= row >> offset
        if not possible:
            return -1
    return start + (possible & -possible).bit_length() - 1


def _digits(allowed: int) -> bytes:
    """A translation table: b"1" for the bytes allowed, b"0" for the others."""
    return f"{allowed:0256b}"[::-1].encode("ascii")


EVERYTHING: Final = Glob(b"*")
