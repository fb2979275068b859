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

from collections import deque
from collections.abc import Iterator
from typing import Final, NamedTuple

from marram.commands.grammar import declare
from marram.commands.spec import SYNTAX, Args, CommandError, integer
from marram.commands.values import MAX_STRING_BYTES
from marram.foundation.coding.entry import WrongType
from marram.foundation.protocol.replies import Reply
from marram.storage.store.keyspace_reader import KeyspaceReader

_CELL_BYTES: Final = 4

Run = tuple[int, int, int]
"""A run of bytes common to both strings: its offset in each, and its size."""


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
        return b"".join([first[at : at + size] for at, _, size in reversed(matches)])
    shown = [_shown(run, options.with_sizes) for run in matches if run[2] >= options.min_size]
    return {b"matches": shown, b"len": sum(size for _, _, size in matches)}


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


def _shown(run: Run, with_size: bool) -> list[Reply]:
    first, second, size = run
    places: list[Reply] = [[first, first + size - 1], [second, second + size - 1]]
    return [*places, size] if with_size else places


# -- the algorithm ---------------------------------------------------------------------------------


def common_length(first: bytes, second: bytes) -> int:
    """The length of the longest common subsequence."""
    shorter, longer = sorted((first, second), key=len)
    return len(longer) - deque(_rows(shorter, longer), 1)[0].bit_count()


def common_runs(first: bytes, second: bytes) -> list[Run]:
    """The longest common subsequence that Redis would choose, as runs, the last one first."""
    # Use one row for each byte of the shorter string. A few wide integers are faster than many
    # narrow ones.
    if len(first) <= len(second):
        return _walk(first, second, rows_are_first=True)
    return [(column, at, size) for at, column, size in _walk(second, first, rows_are_first=False)]


def _rows(shorter: bytes, longer: bytes) -> Iterator[int]:
    """Yield the table's rows, from that of the empty string on.

    A bit is clear where the length exceeds that of the column before.
    """
    # Bit p of a byte's mask is set where longer[p] is that byte.
    backwards = longer[::-1]
    masks = {
        byte: int(backwards.translate(b"0" * byte + b"1" + b"0" * (255 - byte)), 2)
        for byte in set(shorter)
    }
    row = full = _ones(len(longer))
    yield row
    for byte in shorter:
        hit = row & masks[byte]
        row = ((row + hit) | (row - hit)) & full
        yield row


def _walk(shorter: bytes, longer: bytes, rows_are_first: bool) -> list[Run]:
    """Build the table and walk back. The runs' offsets are those in `shorter` and in `longer`."""
    rows = list(_rows(shorter, longer))
    found: list[Run] = []
    column = len(longer)
    at = len(shorter)
    while at and column:
        # Move left in this row until a byte matches, or until Redis's walk would move up a row.
        # If the rows are the first string's, it does so where a cell exceeds its left neighbour.
        # If they are the second's, it does so where a cell does not exceed the one above.
        stays = rows[at] if rows_are_first else _gains(rows[at - 1] ^ rows[at], column)
        stop = (~stays & _ones(column)).bit_length()
        match = longer.rfind(shorter[at - 1], max(0, stop - 1), column)
        if match < 0:
            at, column = at - 1, stop
            continue
        end, column = at, match + 1
        while at and column and shorter[at - 1] == longer[column - 1]:
            at, column = at - 1, column - 1
        found.append((at, column, end - at))
    return found


def _gains(changed: int, columns: int) -> int:
    """The mask of the columns in which a row's length exceeds the previous row's (by 1 at most).

    changed: the columns in which the length increases in just one of the two rows. The difference
    in a column is the parity of these bits up to that column, which is a prefix XOR.
    """
    full = _ones(columns)
    shift = 1
    while shift < columns:
        changed = (changed ^ (changed << shift)) & full
        shift *= 2
    return changed


def _ones(count: int) -> int:
    """The mask of the first `count` columns."""
    return (1 << count) - 1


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
