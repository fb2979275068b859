"""Parses the scores and ranges in sorted set commands, and converts a range to ranks.

Not here: the commands (sorted_sets.py).
Threading: pure functions.
"""

from __future__ import annotations

import re
from math import inf
from typing import Final

from marram import compiled
from marram.commands.spec import NOT_A_FLOAT, CommandError
from marram.foundation.coding.collections import SortedSet
from marram.foundation.native.elements import Pair

_COMPILED: Final = compiled.state() == "compiled"
_FLOAT: Final = re.compile(
    rb"[+-]?(?:(?:[0-9]++\.?[0-9]*+|\.[0-9]++)(?:e[+-]?[0-9]++)?|inf(?:inity)?)", re.IGNORECASE
)
_HEX: Final = re.compile(rb"[+-]?0x[0-9a-f]*\.?[0-9a-f]*(p[+-]?[0-9]+)?", re.IGNORECASE)
_ENDLESS: Final = {b"-inf": float("-inf"), b"+inf": float("inf")}
_ZERO: Final = re.compile(rb"[^1-9]*(e.*)?", re.IGNORECASE)
# A 64-bit integer may not hold a number of this many digits.
_EXACT: Final = 19
_NO_RANGE: Final = "ERR min or max is not a float"
_NO_WORDS: Final = "ERR min or max not valid string range item"


def score_of(text: bytes, refusal: str = NOT_A_FLOAT) -> float:
    """Parse a score. Raises CommandError(refusal)."""
    # HOT: a short whole number needs no regular expression.
    if len(text) < _EXACT and text.isdigit():
        return _whole(text) if _COMPILED else float(text)
    # HOT: "-inf" and "+inf" need no regular expression either.
    if text in _ENDLESS:
        return _ENDLESS[text]
    if _FLOAT.fullmatch(text):
        found = float(text)
        # An infinity or a zero must be written as one, and not come from a number out of range.
        if 0 < abs(found) < inf or (b"in" in text.lower() if found else _ZERO.fullmatch(text)):
            return found
    elif _HEX.fullmatch(text):
        try:
            return float.fromhex(text.decode())
        except (ValueError, OverflowError):
            pass
    raise CommandError(refusal)


def _whole(digits: bytes) -> float:
    """float() of fewer than _EXACT digits. Compiled, this takes a fifth of the time."""
    number = 0
    for digit in digits:
        number = 10 * number + digit - 48
    return float(number)


class Range:
    """A range of ranks, [start, stop)."""

    __slots__ = ("start", "stop")

    def __init__(self, start: int, stop: int) -> None:
        self.start: int = start
        self.stop: int = stop

    @property
    def size(self) -> int:
        """The number of members in the range."""
        return max(0, self.stop - self.start)


End = tuple[float, bool]
"""A bound of a range of scores: (score, whether it is exclusive)."""


def ends_of(least: bytes, most: bytes) -> tuple[End, End]:
    """Parse a minimum and a maximum score; "(" makes one exclusive. Raises CommandError."""
    return _end(least), _end(most)


def by_score(zset: SortedSet, ends: tuple[End, End]) -> Range:
    """The ranks of the members whose scores are between the bounds."""
    (low, without_low), (high, without_high) = ends
    return Range(zset.below(low, without_low), zset.below(high, not without_high))


def _end(text: bytes) -> End:
    is_open = text[:1] == b"("
    return score_of(text[1:] if is_open else text, _NO_RANGE), is_open


def by_lex(zset: SortedSet | None, least: bytes, most: bytes) -> Range:
    """The ranks of the members between two lexicographic bounds: "[a", "(a", "-" or "+".

    The result is meaningful if all scores are equal. Without a sorted set, this only validates the
    bounds. Raises CommandError.
    """
    for text in (least, most):
        if text not in (b"-", b"+") and text[:1] not in (b"[", b"("):
            raise CommandError(_NO_WORDS)
    if zset is None:
        return Range(0, 0)
    return Range(_place(zset, least, False), _place(zset, most, True))


def _place(zset: SortedSet, text: bytes, is_end: bool) -> int:
    if text in (b"-", b"+"):
        return 0 if text == b"-" else zset.count()
    low, high = 0, zset.count()
    member, with_equal = text[1:], is_end == (text[:1] == b"[")
    while low < high:  # a binary search that ignores the scores, as Redis's skip list does
        middle = (low + high) // 2
        (found,) = zset.members(middle, middle + 1)
        if found < member or (with_equal and found == member):
            low = middle + 1
        else:
            high = middle
    return low


def limited(found: Range, offset: int, count: int, reverse: bool) -> Range:
    """Apply LIMIT offset count to a range; a negative count means no limit."""
    if offset < 0:
        return Range(0, 0)
    size = found.size - offset if count < 0 else min(count, found.size - offset)
    if size <= 0:
        return Range(0, 0)
    start = found.stop - offset - size if reverse else found.start + offset
    return Range(start, start + size)


def pairs_in(zset: SortedSet, found: Range, reverse: bool = False) -> list[Pair]:
    """The members of a range with their scores."""
    if found.stop <= found.start:
        return []
    pairs = zset.pairs(found.start, found.stop)
    return pairs[::-1] if reverse else pairs
