"""CSV and TSV, as spreadsheets save them: each row becomes a JSON object whose values are text.

The name of the key's column finds both the header and the delimiter. Among the first rows that have
this name in a cell, with the delimiter that splits the most rows, the header is the first with the
most cells. So a title above it needs no rule of its own. A cell of data may have that name too, so
the file is refused if the text above the header looks like a part of the table.

Not here: encodings (text_stream.py), and duplicates (records.py).
Threading: one thread.
"""

from __future__ import annotations

import csv
import io
import json
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from itertools import islice
from typing import Final, NamedTuple, TextIO

from marram.errors import InvalidArgument
from marram.storage.interchange.records import (
    NeedsOptions,
    Record,
    Report,
    likely_key,
    listed,
    not_utf8,
)

MAX_CHARACTERS: Final = 16 << 20
"""The longest cell, and the longest line. It bounds what a quote that is never closed can cost."""

_DELIMITERS: Final = ",;\t|"
_TOTALS: Final = frozenset(("total", "totals", "total:", "grand total", "summe", "gesamt"))
_SEARCHED_ROWS: Final = 50
_to_json: Final = json.JSONEncoder(ensure_ascii=False, separators=(",", ":")).encode


class _Row(NamedTuple):
    """One of the first rows, as it reads with a delimiter. line: where it ends."""

    names: list[str]  # without the empty cells at its end
    cells: int  # with them
    delimiter: str
    is_spaced: bool  # a blank follows each delimiter
    line: int
    has_title: bool  # there is text above it
    block: int  # the number of empty rows above it

    @property
    def width(self) -> int:
        return sum(map(bool, self.names))

    @property
    def columns(self) -> list[str]:
        """The names of all its cells, if it is the header."""
        names = self.names + [""] * (self.cells - len(self.names))
        return [name or f"column {at}" for at, name in enumerate(names, 1)]


def csv_options(head: str) -> list[str]:
    """Return the options of `marram load` for a table that begins so; [] without a header."""
    rows = _first_rows(head)
    if not rows:
        return []
    names = [name for name in _likely_header(rows).names if name]
    key = likely_key(names) or names[0]
    return [] if key[0].isdigit() else ["--key", key]  # a number or a date is data


def csv_records(text: TextIO, head: str, key: str, report: Report) -> Iterator[Record]:
    """Yield the rows below the header. head: the beginning of `text`. Raises InvalidArgument."""
    header, key = _header(head, key)
    if header.has_title:
        report.note(f"the header is on line {header.line}; the text above it is not loaded")
    names = header.columns
    unnamed = set(names).difference(header.names)
    width, named, key_at = len(names), len(header.names), header.names.index(key)
    for line, cells in _rows(text, header):
        if len(cells) != width:
            if any(map(str.strip, cells[named:])) or (len(cells) == 1 < named and cells[0].strip()):
                report.skip(line, f"the header has {width} cells, and this row {len(cells)}")
                continue
            cells += [""] * (width - len(cells))  # noqa: PLW2901 - empty cells at the end
        found = cells[key_at].strip()
        if not found:
            if any(map(str.strip, cells)):
                report.skip(line, f"the column {key!r} is empty")
        elif found != key or list(map(str.strip, cells[:named])) != header.names:
            if found.lower() in _TOTALS:
                report.note(f"line {line} looks like a row of totals, and is loaded as {found!r}")
            record = dict(zip(names, cells, strict=False))
            for name in unnamed:
                if not record[name]:
                    del record[name]
            yield line, found, _to_json(record)


def _header(head: str, key: str) -> tuple[_Row, str]:
    """Return the header, and its spelling of `key`, which may differ in case."""
    rows = _first_rows(head)
    found = [row for row in rows if key.lower() in map(str.lower, row.names)]
    if not rows:
        raise InvalidArgument("the file has no header, a row with the names of the columns")
    split = Counter(row.delimiter for row in rows if row.cells > 1)
    header = max(
        found,
        key=lambda row: (split[row.delimiter] if row.cells > 1 else 0, len(row.names)),
        default=_likely_header(rows),
    )
    try:
        "".join(header.names).encode()
    except UnicodeEncodeError:
        raise not_utf8(header.line) from None
    if not found:
        raise NeedsOptions(
            f"there is no column {key!r}; line {header.line} has {listed(header.names)}",
            csv_options(head),
        )
    for row in rows[: rows.index(header)]:
        is_joined = (row.delimiter, row.block) == (header.delimiter, header.block)
        is_alike = row in found or (row.cells == header.cells and row.width >= header.width)
        if is_joined and is_alike and row.width > 1:
            raise InvalidArgument(
                f"line {header.line} has {key!r}, but the header may be line {row.line}, with "
                f"{listed(row.names)}. If so, give each column a name, and --key one of them; "
                f"if not, put an empty row above line {header.line}"
            )
    ((name, count),) = Counter(header.columns).most_common(1)
    if count > 1:
        raise InvalidArgument(
            f"line {header.line}: {count} columns are named {listed([name])}; rename all but one"
        )
    spellings = [name for name in header.names if name.lower() == key.lower()]
    return header, key if key in spellings else spellings[0]


def _likely_header(rows: list[_Row]) -> _Row:
    """Return the first row that is as wide as most, with the delimiter that most rows agree on."""
    shapes = Counter((len(row.names), row.delimiter) for row in rows if row.width > 1)
    width, delimiter = max(shapes, key=lambda each: (shapes[each], each[0]), default=(0, ""))
    fitting = (row for row in rows if row.delimiter == delimiter and len(row.names) >= width)
    return next(fitting, rows[0])


def _first_rows(head: str) -> list[_Row]:
    """Return the first rows that are not empty, as they read with each delimiter."""
    rows: list[_Row] = []
    for delimiter in _DELIMITERS:
        lines = io.StringIO(head, newline="")
        reader, has_title = csv.reader(lines, delimiter=delimiter, skipinitialspace=True), False
        block = 0
        with suppress(csv.Error):  # it may be the wrong delimiter
            for cells in islice(reader, _SEARCHED_ROWS):
                names = [cell.strip() for cell in cells]
                while names and not names[-1]:
                    names.pop()
                if not names:
                    block += 1
                elif not names[0].startswith("sep="):
                    last = head[: lines.tell()].splitlines()[-1]
                    is_spaced = last.count(f"{delimiter} ") >= len(names) - 1 > 0
                    place = reader.line_num, has_title, block
                    rows.append(_Row(names, len(cells), delimiter, is_spaced, *place))
                    has_title = True
    return rows


def _rows(text: TextIO, header: _Row) -> Iterator[tuple[int, list[str]]]:
    """Yield the rows below the header, each with the line on which it begins."""
    lines = islice(_lines(text), header.line, None)
    reader = csv.reader(
        lines, delimiter=header.delimiter, skipinitialspace=header.is_spaced, strict=True
    )
    line, usual_limit = header.line + 1, csv.field_size_limit(MAX_CHARACTERS)
    try:
        for cells in reader:
            yield line, cells
            line = header.line + reader.line_num + 1
    except csv.Error as error:
        raise InvalidArgument(
            f"line {line}: not CSV ({error}). A cell that begins with a quote must end with one, "
            'and a quote within it is doubled, as in "a ""b"" c"'
        ) from None
    finally:
        csv.field_size_limit(usual_limit)


def _lines(text: TextIO) -> Iterator[str]:
    for number, line in enumerate(iter(lambda: text.readline(MAX_CHARACTERS + 1), ""), 1):
        if len(line) > MAX_CHARACTERS:
            raise InvalidArgument(f"line {number}: longer than {MAX_CHARACTERS} characters")
        yield line.removeprefix("\ufeff")  # each of several concatenated files may have a mark
