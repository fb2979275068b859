"""LCS: the longest common subsequence of two strings, its length, or where it matches.

The classic algorithm fills a table of lengths, here with a row per byte of the shorter string and
a column per byte of the longer. Neighbours in a row differ by at most one, so a row is stored as
an integer with a bit per column, and follows from the previous row in a few operations on whole
integers (Hyyro's recurrence). Work and memory are 1/64 of the number of cells, and there is no
Python step per cell.

If there are several longest subsequences, the result is the one that Redis returns. Redis walks
back from the ends of both strings and takes a match where there is one. Otherwise it drops the last
byte of the first string if that leaves a longer subsequence, and else that of the second.

If the table, at four bytes a cell, would exceed the size limit for strings, the command fails
before building it.

Threading: pure functions.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from marram.commands.grammar import declare
from marram.commands.spec import SYNTAX, Args, CommandError, integer
from marram.commands.values import MAX_STRING_BYTES
from marram.foundation.coding.entry import WrongType
from marram.foundation.protocol.replies import Reply
from marram.storage.store.keyspace_reader import KeyspaceReader

_CELL_BYTES: Final = 4


class Match(NamedTuple):
    """A run of bytes common to both strings: its offset in each, and its size."""

    first: int
    second: int
    size: int


class _Options(NamedTuple):
    length: bool
    indexes: bool
    with_sizes: bool
    min_size: int


def lcs(reader: KeyspaceReader, args: Args) -> Reply:
    """LCS key key [LEN | IDX ...]: missing keys are empty strings."""
    try:
        first, second = reader.string(args[1]) or b"", reader.string(args[2]) or b""
    except WrongType:
        raise CommandError("ERR The specified keys must contain string values") from None
    options = _options(args)
    if (len(first) + 1) * (len(second) + 1) * _CELL_BYTES > MAX_STRING_BYTES:
        raise CommandError(
            "ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len"
        )
    if options.length:
        return common_length(first, second)
    matches = common_runs(first, second)
    if not options.indexes:
        return b"".join(first[run.first : run.first + run.size] for run in reversed(matches))
    shown = [_shown(run, options.with_sizes) for run in matches if run.size >= options.min_size]
    return {b"matches": shown, b"len": sum(run.size for run in matches)}


def _options(args: Args) -> _Options:
    length = indexes = with_sizes = False
    min_size = 0
    words = iter(args[3:])
    for given in words:
        option = given.upper()
        if option == b"LEN":
            length = True
        elif option == b"IDX":
            indexes = True
        elif option == b"WITHMATCHLEN":
            with_sizes = True
        elif option == b"MINMATCHLEN" and (size := next(words, None)) is not None:
            min_size = integer(size)
        else:
            raise CommandError(SYNTAX)
    if length and indexes:
        raise CommandError("ERR If you want both the length and indexes, please just use IDX.")
    return _Options(length, indexes, with_sizes, min_size)


def _shown(run: Match, with_size: bool) -> list[Reply]:
    places: list[Reply] = [
        [run.first, run.first + run.size - 1],
        [run.second, run.second + run.size - 1],
    ]
    if with_size:
        places.append(run.size)
    return places


# -- the algorithm ---------------------------------------------------------------------------------


def common_length(first: bytes, second: bytes) -> int:
    """The length of the longest common subsequence."""
    short, long = sorted((first, second), key=len)
    full = (1 << len(long)) - 1
    row = full
    places = _ByteMasks(long)
    for byte in short:
        row = _next_row(row, places.of(byte), full)
    return (row ^ full).bit_count()


def common_runs(first: bytes, second: bytes) -> list[Match]:
    """The longest common subsequence that Redis would choose, as runs, the last one first."""
    # Use one row for each byte of the shorter string. A few wide integers are faster than many
    # narrow ones.
    if len(first) <= len(second):
        return _runs(_walk(first, second, rows_are_first=True))
    return _runs(_walk(second, first, rows_are_first=False))


class _ByteMasks:
    """The positions of each byte in a string as a bit mask, computed on first use."""

    def __init__(self, string: bytes) -> None:
        self._reversed = string[::-1]
        self._known: dict[int, int] = {}

    def of(self, byte: int) -> int:
        """Bit p is set where string[p] is the byte."""
        places = self._known.get(byte)
        if places is None:
            digits = bytearray(b"0" * 256)
            digits[byte] = ord("1")
            text = self._reversed.translate(bytes(digits))
            places = self._known[byte] = int(text or b"0", 2)
        return places


def _next_row(row: int, places: int, full: int) -> int:
    """Compute the next row. A bit is clear where the length exceeds that of the column before."""
    hit = row & places
    return ((row + hit) | (row - hit)) & full


def _walk(short: bytes, long: bytes, *, rows_are_first: bool) -> list[tuple[int, int]]:
    """Build the table and walk back: the matches as (offset in first, offset in second)."""
    full = (1 << len(long)) - 1
    places = _ByteMasks(long)
    rows = [full]
    for byte in short:
        rows.append(_next_row(rows[-1], places.of(byte), full))
    found: list[tuple[int, int]] = []
    column = len(long)
    at = len(short)
    while at and column:
        # Move left in this row until a byte matches, or until Redis's walk would move up a row.
        # If the rows are the first string's, it does so where a cell exceeds its left neighbour.
        # If they are the second's, it does so where a cell does not exceed the one above.
        stays = rows[at] if rows_are_first else _gains(rows[at - 1] ^ rows[at], len(long))
        leaves = ~stays & ((1 << column) - 1)
        stop = leaves.bit_length()
        match = long.rfind(short[at - 1], 0, column)
        at -= 1
        if match >= 0 and match + 1 >= stop:
            found.append((at, match) if rows_are_first else (match, at))
            column = match
        else:
            column = stop
    return found


def _gains(changed: int, columns: int) -> int:
    """The mask of the columns in which a row's length exceeds the previous row's (by 1 at most).

    changed: the columns in which the length increases in just one of the two rows. The difference
    in a column is the parity of these bits up to that column, which is a prefix XOR.
    """
    full = (1 << columns) - 1
    shift = 1
    while shift < columns:
        changed = (changed ^ (changed << shift)) & full
        shift *= 2
    return changed


def _runs(places: list[tuple[int, int]]) -> list[Match]:
    """Join matches that are adjacent in both strings into runs, still the last one first."""
    runs: list[Match] = []
    for first, second in places:
        if runs and runs[-1].first == first + 1 and runs[-1].second == second + 1:
            runs[-1] = Match(first, second, runs[-1].size + 1)
        else:
            runs.append(Match(first, second, 1))
    return runs


COMMANDS: Final = (
    declare(
        "string",
        "lcs",
        lcs,
        -3,
        "readonly",
        "key1:key key2:key [LEN] [IDX] [MINMATCHLEN min-match-len:integer] [WITHMATCHLEN]",
        "Finds the longest common subsequence of two strings.",
        since="7.0.0",
        complexity="O(N*M/64) for strings of N and M bytes",
        keys=(1, 2, 1),
    ),
)
