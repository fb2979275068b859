"""CSV and TSV, as spreadsheets save them: each row becomes a JSON object whose values are text.

The header and the delimiter are found by the name of the key's column. The candidates are the early
rows that have this name in a cell. The delimiter that splits the most rows wins, and the header is
the first of the widest candidates. So a title above the header needs no special rule. A cell of
data may have that name too, so the file is refused if the text above the header looks like a part
of the table, or like another table.

Where a row has two readings, the parser does not choose. A row with too few cells may be cut off,
and a row with more cells than the others may have a delimiter within a cell, so both are skipped.
So is a row that may be a footnote. A row that may be another header, a row of totals, or several
rows between two quotes stop the reading. Dialect decides each case.

Not here: encodings (text_stream.py), and duplicates (records.py).
Threading: one thread.
"""

from __future__ import annotations

import csv
import io
import json
import re
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from itertools import islice, pairwise
from typing import Final, Literal, NamedTuple, TextIO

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
"""The longest cell or line. This limits the memory that an unclosed quote can use."""

_DELIMITERS: Final = ",;\t|"
# With these delimiters, MySQL, PostgreSQL and SQLite export cells without quoting them.
_OF_DATABASES: Final = "\t|"
_IF_ORDINARY: Final = "--no-quotes if quotes are ordinary characters in this file"
_LINE_BREAK: Final = re.compile(r"[\r\n]+")
_TOTALS: Final = frozenset(("total", "totals", "total:", "grand total", "summe", "gesamt"))
_SEARCHED_ROWS: Final = 50
_to_json: Final = json.JSONEncoder(ensure_ascii=False, separators=(",", ":")).encode


class Dialect(NamedTuple):
    """What the user has said about a table. None means that it is not known.

    quotes: whether cells may be quoted.
    pads: whether a row may have too few or too many empty cells at its end.
    has_one_header: True if all rows below the header are data; False if later headers may reorder,
    add or drop columns.
    """

    quotes: bool | None = None
    pads: bool = False
    has_one_header: bool | None = None


class _Row(NamedTuple):
    """One of the file's first rows, split by a candidate delimiter. line: its last line."""

    names: list[str]  # without the empty cells at its end
    cells: int  # the number of cells, including empty ones
    delimiter: str
    is_spaced: bool  # a blank follows each delimiter
    first_line: int
    line: int
    has_title: bool  # there is text above it
    block: int  # the number of empty rows above it

    @property
    def width(self) -> int:
        return sum(map(bool, self.names))

    @property
    def columns(self) -> list[str]:
        """The column names if this row is the header. An empty cell gets the name "column N"."""
        names = self.names + [""] * (self.cells - len(self.names))
        return [name or f"column {at}" for at, name in enumerate(names, 1)]


def csv_options(head: str, quotes: bool | None = None) -> list[str]:
    """Suggest options of `marram load` for a table that begins with `head`; [] without a header."""
    rows = _first_rows(head, quotes)
    if not rows:
        return []
    names = [name for name in _likely_header(rows).names if name]
    key = likely_key(names) or names[0]
    # A cell that begins with a digit is a number or a date, so this row is not a header.
    if key[0].isdigit():
        return []
    return ["--key", key, *["--no-quotes"] * (quotes is False)]


def csv_records(
    text: TextIO, head: str, key: str, report: Report, dialect: Dialect
) -> Iterator[Record]:
    """Yield the rows below the header. head: the beginning of `text`. Raises InvalidArgument."""
    records = _records(text, head, key, report, dialect)
    return records if dialect.has_one_header else _refusing_totals(records)


def _refusing_totals(records: Iterator[Record]) -> Iterator[Record]:
    """Yield the records. Raises InvalidArgument if the first or the last one may be the totals.

    Between other rows, "total" is an ordinary key, as in a list of words.
    """

    def checked(record: Record) -> Record:
        line, key, _ = record
        if key.lower() in _TOTALS:
            raise InvalidArgument(
                f"line {line} may be a row of totals. Delete that line, or give --one-header to "
                f"load it as {key!r}"
            )
        return record

    for first in records:
        # Stay one record behind, so that the last record is checked before it is written.
        held = checked(first)
        for record in records:
            yield held
            held = record
        yield checked(held)


def _records(
    text: TextIO, head: str, key: str, report: Report, dialect: Dialect
) -> Iterator[Record]:
    header, key = _header(head, key, dialect)
    if header.has_title:
        report.note(f"the header is on line {header.line}; the text above it is not loaded")
    names, unnamed, named, key_at = _layout(header, key)
    known, may_repeat = _lowered(names), not dialect.has_one_header
    surplus = _usual_surplus(head, header, dialect.quotes)
    quotes = dialect.quotes
    rows = _rows(text, header, key, quotes if quotes is not None else _shows_quotes(head, header))
    for line, cells in _without_remarks(rows, header, report) if may_repeat else rows:
        names_key = may_repeat and key.lower() in map(str.lower, map(str.strip, cells))
        if names_key and (again := _as_header(cells, header, key)):
            # With a single column, even an equal row may be data, as "word" in a list of words.
            is_same = again.names == header.names and header.width > 1
            if not is_same and dialect.has_one_header is None:
                raise InvalidArgument(
                    f"line {line} may be another header. Give --many-headers if it is one, or "
                    "--one-header if it is data"
                )
            header = again
            names, unnamed, named, key_at = _layout(header, key)
            known = _lowered(names)
            continue
        if len(cells) != (width := len(names)):
            has_more = any(map(str.strip, cells[named:]))
            fits = dialect.pads or named <= len(cells) <= width + surplus
            if has_more or (not fits and any(map(str.strip, cells))):
                way = "; if only empty cells at its end differ, give --pad-rows" * (not has_more)
                report.skip(line, f"the header has {width} cells, and this row {len(cells)}{way}")
                continue
            cells += [""] * (width - len(cells))  # noqa: PLW2901 - empty cells at the end
        found = cells[key_at].strip()
        if not found:
            if any(map(str.strip, cells)):
                report.skip(line, f"the column {key!r} is empty")
            continue
        if (
            may_repeat
            and (names_key or found.lower() in known)
            and ((names_key and found in names) or len(known & _lowered(cells)) > 1)
            # A row with a number is data, unless columns are named by numbers, such as years.
            and (_has_number(names) or not _has_number(cells))
        ):
            raise InvalidArgument(
                f"line {line} may be the header of a table with other columns. Put each table into "
                "its own file, or give --one-header if that line is data"
            )
        record = dict(zip(names, cells, strict=False))
        for name in unnamed:
            if not record[name]:
                del record[name]
        yield line, found, _to_json(record)


def _without_remarks(
    rows: Iterator[tuple[int, list[str]]], header: _Row, report: Report
) -> Iterator[tuple[int, list[str]]]:
    """Yield the rows, except for the header's underline, and those that may be remarks.

    A spreadsheet pads a footnote or a title with empty cells, so it looks like a row that has only
    its key. Raises InvalidArgument for the title of a concatenated file.
    """
    is_apart, lone_line = False, 0
    for line, cells in rows:
        if line == header.line + 1 and _is_underline(cells):
            continue
        # HOT: most rows have no empty cell.
        if "" not in cells and not lone_line:
            is_apart = False
            yield line, cells
            continue
        filled = sum(map(bool, cells))
        if lone_line and header.has_title and _names(cells) == header.names:
            raise InvalidArgument(
                f"line {lone_line} may be the title of another table. Delete that line, or put "
                "each table into its own file; --one-header loads every line as data"
            )
        is_lone = filled == 1 and header.width > 1 and len(cells) > 1
        if is_lone and is_apart:
            report.skip(line, "it may be a footnote or a title; if it is data, give --one-header")
            continue
        # Only an empty row with delimiters sets a remark apart. Some files have a blank line after
        # every row.
        is_apart = not filled and len(cells) > 1
        lone_line = line if is_lone else 0 if filled else lone_line
        yield line, cells


def _shows_quotes(head: str, header: _Row) -> Literal[True] | None:
    """Return True if the beginning of a file shows that its cells may be quoted; None if not."""
    if header.delimiter in _OF_DATABASES:
        return None
    lines = list(islice(io.StringIO(head, newline=""), header.line - 1, None))
    if lines[0].startswith('"'):
        return True
    at, reader = 0, csv.reader(lines, delimiter=header.delimiter, strict=True)
    with suppress(csv.Error):
        for cells in reader:
            written, at = "".join(lines[at : reader.line_num]), reader.line_num
            doubled = (cell.replace('"', '""') for cell in cells if '"' in cell)
            is_escaped = any(f'"{each}"' in written for each in doubled)
            if len(cells) == header.cells and (is_escaped or not _are_rows(cells, header)):
                return True
    return None


def _layout(header: _Row, key: str) -> tuple[list[str], set[str], int, int]:
    """Return (all columns, the unnamed columns, the end of the named ones, the key's index)."""
    names = header.columns
    return names, set(names).difference(header.names), len(header.names), header.names.index(key)


def _usual_surplus(head: str, header: _Row, quotes: bool | None) -> int:
    """Return by how many cells all the first rows exceed the header, as by a last delimiter."""
    counts = (
        row.cells
        for row in _first_rows(head, quotes)
        if row.delimiter == header.delimiter and row.line > header.line
        if row.cells >= len(header.names) and row.names != header.names
    )
    return max(0, min(counts, default=0) - header.cells)


def _is_underline(cells: list[str]) -> bool:
    """Whether a row is the line of dashes that SQL shells and Markdown put below a header."""
    text = "".join(cells)
    return "--" in text and not text.strip("-+: ")


def _as_header(cells: list[str], header: _Row, key: str) -> _Row | None:
    """Return the row as a header if it begins another, concatenated file; None if it is data.

    Such a header has the previous header's names, in any order or case, or a subset or superset of
    them. With a single column the case must match, because a column "word" may contain "Word".
    """
    known = {name.lower(): name for name in header.names if header.width > 1}
    names = [
        name if name in header.names else known.get(name.lower(), name) for name in _names(cells)
    ]
    old, new = set(header.names) - {""}, set(names) - {""}
    is_related = len(old & new) > 1 and (old < new or new < old) and len(new) == len(cells)
    if key not in new or len(new) < sum(map(bool, names)) or not (old == new or is_related):
        return None
    return header._replace(names=names, cells=len(cells))


def _has_number(cells: list[str]) -> bool:
    return any(cell.strip().replace(".", "", 1).isdecimal() for cell in cells)


def _lowered(cells: list[str]) -> set[str]:
    return {cell.strip().lower() for cell in cells}


def _names(cells: list[str]) -> list[str]:
    """Return the cells without the blanks around them, and without the empty ones at the end."""
    names = [cell.strip() for cell in cells]
    while names and not names[-1]:
        names.pop()
    return names


def _header(head: str, key: str, dialect: Dialect) -> tuple[_Row, str]:
    """Return the header, and its spelling of `key`, which may differ in case."""
    rows = _outside_cells(_first_rows(head, dialect.quotes), key)
    found = [row for row in rows if key.lower() in map(str.lower, row.names)]
    if not rows:
        raise InvalidArgument("the file has no header, a row with the names of the columns")
    split = Counter(row.delimiter for row in rows if row.cells > 1)
    header = max(
        found,
        key=lambda row: (split[row.delimiter] if row.cells > 1 else 0, len(row.names)),
        default=_likely_header(rows),
    )
    if found:
        # The widest row may be the header of a concatenated file with more columns. Prefer an
        # earlier row that has a subset of its names.
        alike = (row for row in found if row.delimiter == header.delimiter and row.width > 1)
        widest = _lowered(header.names)
        header = next((row for row in alike if _lowered(row.names) <= widest), header)
    try:
        "".join(header.names).encode()
    except UnicodeEncodeError:
        raise not_utf8(header.line) from None
    if not found:
        raise NeedsOptions(
            f"there is no column {key!r}; line {header.line} has {listed(header.names)}",
            csv_options(head, dialect.quotes),
        )
    end = rows.index(header) + 1
    widths = [len(row.names) for row in rows[end:] if row.delimiter == header.delimiter]
    for row, below in pairwise(rows[:end]):
        # A row that is too narrow for the data below the header cannot be the only header.
        is_narrow = row in found and len(row.names) < max(widths, default=0)
        if is_narrow and dialect.has_one_header:
            continue
        way = ". --one-header leaves out all text above that line" * is_narrow
        is_joined = (row.delimiter, row.block) == (header.delimiter, header.block)
        is_alike = row in found or (row.cells == header.cells and row.width >= header.width)
        if is_joined and is_alike and row.width > 1:
            raise InvalidArgument(
                f"line {header.line} has {key!r}, but the header may be line {row.line}, with "
                f"{listed(row.names)}. If so, give each column a name, and --key one of them; "
                f"if not, put an empty row above line {header.line}{way}"
            )
        # A row such as "Date,2026-01-31" is a label with its value, and not a header.
        has_names = sum(name[:1].isalpha() for name in row.names) > 1
        has_rows = below.block == row.block and below.width > 1
        if row in found and row.delimiter == header.delimiter and has_names and has_rows:
            raise InvalidArgument(
                f"lines {row.line} and {header.line} may be the headers of two tables. Put each "
                f"table into its own file, or delete the text above line {header.line}{way}"
            )
    ((name, count),) = Counter(header.columns).most_common(1)
    if count > 1:
        raise InvalidArgument(
            f"line {header.line}: {count} columns are named {listed([name])}; rename all but one"
        )
    spellings = [name for name in header.names if name.lower() == key.lower()]
    return header, key if key in spellings else spellings[0]


def _outside_cells(rows: list[_Row], key: str) -> list[_Row]:
    """Leave out the rows that other delimiters find within the quoted cells of the first table."""
    found = (row for row in rows if row.width > 1 and key.lower() in map(str.lower, row.names))
    first = min(found, key=lambda row: row.line, default=None)
    if first is None:
        return rows
    long = [
        range(row.first_line, row.line + 1)
        for row in rows
        if row.delimiter == first.delimiter and first.line < row.first_line < row.line
    ]
    return [
        row
        for row in rows
        if row.delimiter == first.delimiter or not any(row.line in lines for lines in long)
    ]


def _likely_header(rows: list[_Row]) -> _Row:
    """Guess the header: the first row with the commonest delimiter and at least the usual width."""
    shapes = Counter((len(row.names), row.delimiter) for row in rows if row.width > 1)
    width, delimiter = max(shapes, key=lambda each: (shapes[each], each[0]), default=(0, ""))
    fitting = (row for row in rows if row.delimiter == delimiter and len(row.names) >= width)
    return next(fitting, rows[0])


def _first_rows(head: str, quotes: bool | None) -> list[_Row]:
    """Return the first non-empty rows, split once by each possible delimiter."""
    rows: list[_Row] = []
    quoting: Final = csv.QUOTE_NONE if quotes is False else csv.QUOTE_MINIMAL
    for delimiter in _DELIMITERS:
        lines = io.StringIO(head, newline="")
        reader = csv.reader(lines, delimiter=delimiter, skipinitialspace=True, quoting=quoting)
        has_title, block, first_line = False, 0, 1
        # A parse error may only mean that this is the wrong delimiter.
        with suppress(csv.Error):
            for cells in islice(reader, _SEARCHED_ROWS):
                names = _names(cells)
                if not names:
                    block += 1
                elif not names[0].startswith("sep="):
                    last = head[: lines.tell()].splitlines()[-1]
                    spaced = f"{delimiter} "
                    between = last.count(spaced) - sum(cell.count(spaced) for cell in cells)
                    is_spaced = between >= len(names) - 1 > 0
                    place = first_line, reader.line_num, has_title, block
                    rows.append(_Row(names, len(cells), delimiter, is_spaced, *place))
                    has_title = True
                first_line = reader.line_num + 1
    return rows


def _rows(
    text: TextIO, header: _Row, key: str, quotes: bool | None
) -> Iterator[tuple[int, list[str]]]:
    """Yield the rows below the header, each with the line on which it begins."""
    reader = csv.reader(
        islice(_lines(text), header.line, None),
        delimiter=header.delimiter,
        skipinitialspace=header.is_spaced,
        quoting=csv.QUOTE_NONE if quotes is False else csv.QUOTE_MINIMAL,
        strict=True,
    )
    is_in_doubt = quotes is None
    may_lack_quotes = is_in_doubt and header.delimiter in _OF_DATABASES
    without_quotes = ["--key", key, "--no-quotes"] if may_lack_quotes else []
    has_lines = (name for name in header.names if _LINE_BREAK.search(name))
    if may_lack_quotes and header.delimiter in "".join(has_lines):
        raise NeedsOptions(
            f"the header goes on to line {header.line}, because a name begins with a quote. Give "
            f"--quotes if that is right, or {_IF_ORDINARY}",
            without_quotes,
        )
    line, usual_limit = header.line + 1, csv.field_size_limit(MAX_CHARACTERS)
    try:
        for cells in reader:
            last = header.line + reader.line_num
            if last == line and may_lack_quotes and len(cells) < header.cells:
                if _are_rows(cells, header):
                    raise NeedsOptions(
                        f"line {line} has too few cells, because one begins with a quote. Give "
                        f"--quotes if that is right, or {_IF_ORDINARY}",
                        without_quotes,
                    )
            elif last > line and is_in_doubt:
                problem = f"lines {line} to {last} are one row, because a cell begins with a quote"
                if _are_rows(cells, header):
                    raise NeedsOptions(
                        f"{problem}, but each looks like a row. Give --quotes if they are one, or "
                        f"{_IF_ORDINARY}",
                        without_quotes,
                    )
                if may_lack_quotes and header.delimiter in "".join(cells):
                    raise InvalidArgument(
                        f"{problem}. Give --quotes if that is right, or {_IF_ORDINARY}"
                    )
            yield line, cells
            line = last + 1
    except csv.Error as error:
        raise NeedsOptions(
            f"line {line}: not CSV ({error}). A cell that begins with a quote must end with one, "
            'and a quote within it is doubled, as in "a ""b"" c"',
            without_quotes,
        ) from None
    finally:
        csv.field_size_limit(usual_limit)


def _are_rows(cells: list[str], header: _Row) -> bool:
    """Whether each line of a row would be a whole row, if quotes were ordinary characters."""
    lines = _LINE_BREAK.split(header.delimiter.join(cells))
    return all(each.count(header.delimiter) + 1 == header.cells for each in lines)


def _lines(text: TextIO) -> Iterator[str]:
    for number, line in enumerate(iter(lambda: text.readline(MAX_CHARACTERS + 1), ""), 1):
        if len(line) > MAX_CHARACTERS:
            raise InvalidArgument(f"line {number}: longer than {MAX_CHARACTERS} characters")
        # Each of several concatenated files may begin with a byte order mark.
        yield line.removeprefix("\ufeff")
