"""Records in JSON, read one at a time: from an array, from JSON Lines, or from within one object.

Python's json module parses each record; _Scanner only steps through the array or the object around
them. So memory depends on the largest record, and not on the file. A record is stored as it was
written, without line breaks and indentation, so that its numbers keep their digits.

The records are located by examining a sample: the first value in the beginning of the file. If
that value goes on beyond the sample, it may be a wrapper around all records, or the first of them.
So the file is then read twice, and the first pass finds out which.

Not here: dumps (dump.py), encodings (text_stream.py), and duplicates (records.py).
Threading: one thread.
"""

from __future__ import annotations

import io
import json
import re
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Final, NoReturn, TextIO

from marram.errors import InvalidArgument
from marram.storage.interchange.records import NeedsOptions, Record, Report, likely_key, listed

MAX_CHARACTERS: Final = 512 << 20
"""The longest record."""

_PIECE: Final = 64 << 10
# A number, literal or escape that is cut off by the buffer's end is detected within this many
# characters.
_TOKEN: Final = 16
_SAMPLE_DEPTH: Final = 5
_TOP: Final = "."  # the path of the top level
_MONGO_IDS: Final = ("$oid", "$uuid", "$numberInt", "$numberLong")
# If the first _MANY records all lack the key's field, the field's name is taken to be wrong. Also,
# an object with _MANY members is taken for a table of records.
_MANY: Final = 100
# Text that begins with a comment or a Markdown fence also matches, so that it is refused as invalid
# JSON and not read as CSV.
_BEGINNING: Final = re.compile(r'\s*((//.*|/\*.*|```.*)\n\s*)?(\{|\[\s*([\[\]{"]|-?\d+\s*,))')
# Blanks include the byte order mark, with which each of several concatenated files may begin.
_BLANKS: Final = " \t\n\ufeff"
_SPACE: Final = re.compile(f"[{_BLANKS}]*")
# This never matches within a string, because JSON escapes the line breaks there.
_INDENTATION: Final = re.compile(r"\n[ \t\n]*")


def is_json(head: str) -> bool:
    """Whether a text that begins with `head` is JSON, and not a table."""
    return _BEGINNING.match(head) is not None


def first_fields(head: str) -> list[str]:
    """Return the names in the first object, as far as `head` has them."""
    first, _ = _sample(head)
    return list(first) if isinstance(first, dict) else []


def json_options(head: str) -> list[str]:
    """Suggest options of `marram load` for JSON that begins with `head`; [] without records."""
    first, is_alone = _sample(head)
    if isinstance(first, list):
        return _key_option(first[0]) if first else []
    if not isinstance(first, dict) or not first:
        return []
    if not is_alone or likely_key(_texts(first)):
        return _key_option(first)
    lists = _lists(first)
    if lists and not (len(first) > 1 and _is_of_objects(first)):
        path, record = next(iter(lists.items()))
        return [*_key_option(record), "--in", path] if _key_option(record) else []
    if len(first) == 1 and (tables := _tables(first)):
        return ["--by-name", "--in", *tables]
    return ["--by-name"]


def json_records(
    text: TextIO, head: str, key: str | None, within: str | None, report: Report
) -> Iterator[Record]:
    """Yield the records. Raises InvalidArgument.

    head: the beginning of `text`. key: the field that is the key; None for the members' names.
    within: the path of the array or object that has the records, such as "data.users". None or "."
    if they are at the top level, or in an array there.
    """
    scanner = _Scanner(text)
    if within in (None, _TOP):
        within = "" if key is None else None
    count, is_found = 0, False
    for name in _steps(scanner, within, report):
        line = scanner.line()
        record, written = scanner.value()
        count += 1
        if key is None and name is None:
            raise NeedsOptions(f"line {line}: an array's items have no names", json_options(head))
        found = name if key is None else _text(_field(record, key))
        if found:
            is_found = True
            yield line, found, _INDENTATION.sub("", written)
        else:
            problem = "the name is empty" if key is None else f"no text or number in {key!r}"
            report.skip(line, problem)
            if count == _MANY and not is_found:
                break
    if count and not is_found and key is not None:
        fields = f"; line {line} has {listed(record)}" if isinstance(record, dict) else ""
        problem = f"the records have no field {key!r} with text or a number{fields}"
        # If the field exists, only its type is wrong, so don't suggest another field.
        if isinstance(record, dict) and _has(record, key):
            raise InvalidArgument(_not_a_key(record, key, line))
        # The object may be one page of an API's reply, with the records somewhere inside it.
        if isinstance(record, dict) and not within:
            for path, inner in (_lists(record) | _tables(record)).items():
                if _has(inner, key):
                    raise NeedsOptions(problem, ["--key", key, "--in", path])
        options = _key_option(record)
        raise NeedsOptions(
            problem,
            [*options, "--in", within] if options and within else json_options(head),
        )
    if within and not count:
        raise NeedsOptions(f"there are no records in {within!r}", json_options(head))


def _not_a_key(record: dict[str, object], key: str, line: int) -> str:
    """Return the message for a field that exists, but cannot be a key."""
    problem = f"the field {key!r} must be text or a number, and on line {line} it is neither"
    column = _field(record, key)
    if isinstance(column, dict) and all(
        isinstance(each, dict) and each.keys() == column.keys() for each in record.values()
    ):
        problem += (
            '. If the file has the columns of pandas, write it with to_json(orient="records")'
        )
    return problem


def _steps(scanner: _Scanner, within: str | None, report: Report) -> Iterator[str | None]:
    """Advance the scanner to each record, and yield the record's name; None in an array."""
    while first := scanner.peek():
        if within is not None:
            yield from _steps_within(scanner, "", within, report)
        elif first == "[":
            yield from scanner.items()
        else:
            yield None


def _steps_within(scanner: _Scanner, at: str, path: str, report: Report) -> Iterator[str | None]:
    first = scanner.peek()
    if first not in ("[", "{"):
        scanner.value()
    elif at == path:
        yield from scanner.items()
    elif first == "{" and (not at or path.startswith(f"{at}.")):
        for name in scanner.items():
            yield from _steps_within(scanner, f"{at}.{name}" if at else f"{name}", path, report)
    elif sum(isinstance(scanner.value()[0], dict) for _ in scanner.items()) and at:
        report.note(f"the objects in {listed([at])} are not loaded; --in chooses them")


# -- finding the records ---------------------------------------------------------------------------


def place_of_records(
    head: str, key: str, reread: Callable[[], TextIO], report: Report
) -> str | None:
    """Return the path of the records within the file's only top-level object.

    reread: returns the text from its beginning, for a pass before the records are read.
    Returns None if the records are at the top level, or in a top-level array.
    Raises InvalidArgument.
    """
    sample, is_alone = _sample(head)
    if not isinstance(sample, dict) or not is_alone or _text(_field(sample, key)) is not None:
        return None
    scanner = _Scanner(reread())
    outline = _outline(scanner, key, _SAMPLE_DEPTH)
    assert isinstance(outline, dict)
    if scanner.peek():
        return None
    first = sample | outline
    lists = _lists(first)
    paths = [path for path, record in lists.items() if _has(record, key)]
    if _text(_field(first, key)) is not None:
        if paths:
            raise NeedsOptions(
                f"the file's object has {key!r}, and so have the objects in {listed(paths)}. Give "
                f"--in {_TOP} if the whole file is one record",
                ["--key", key, "--in", paths[0]],
            )
        return None
    if _is_of_objects(first) and any(_text(_field(it, key)) is not None for it in first.values()):
        return ""
    # An object that has the key, but leads to the array, is only a wrapper.
    places = paths + [
        path
        for path, record in _tables(first, _SAMPLE_DEPTH).items()
        if paths and _has(record, key) and not paths[0].startswith(f"{path}.")
    ]
    if len(places) > 1:
        raise NeedsOptions(
            f"there are records in {listed(places)}: choose one", ["--key", key, "--in", paths[0]]
        )
    if paths:
        report.note(f"the records are taken from {listed(paths)}")
        return paths[0]
    return "" if len(first) >= _MANY else next(iter(lists), None)


def _outline(scanner: _Scanner, key: str, depth: int) -> object:
    """Read a value of any size. Of a long array return one item, and of a long object _MANY."""
    first = scanner.peek()
    if not depth or first not in ("[", "{"):
        return scanner.value()[0]
    if (short := scanner.buffered_value()) is not None:
        return short
    found: dict[str | None, object] = {}
    for at, name in enumerate(scanner.items()):
        member = _outline(scanner, key, depth - 1)
        if not at or (name is not None and (at < _MANY or name in (key, *key.split(".")))):
            found[name] = member
    return found if first == "{" else list(found.values())


def _sample(head: str) -> tuple[object, bool]:
    """Return the first value, as far as `head` has it, and whether it seems to be the only one."""
    scanner = _Scanner(io.StringIO(head, newline=None))
    with suppress(InvalidArgument):
        return scanner.value()[0], not scanner.peek()
    return _begun(scanner, _SAMPLE_DEPTH), True


def _begun(scanner: _Scanner, depth: int) -> object:
    """Return the beginning of a value that is cut off or broken."""
    first, found = scanner.peek(), {}
    if not depth or first not in ("[", "{"):
        return None
    with suppress(InvalidArgument):
        for at, name in enumerate(scanner.items()):
            try:
                found[name or str(at)] = scanner.value()[0]
            except InvalidArgument:
                found[name or str(at)] = _begun(scanner, depth - 1)
                break
    return found if first == "{" else list(found.values())


def _lists(value: dict[str, object], depth: int = _SAMPLE_DEPTH) -> dict[str, dict[str, object]]:
    """Return the paths of the arrays of objects within an object, each with its first object."""
    found = {}
    for name, member in value.items():
        if isinstance(member, list) and member and isinstance(member[0], dict):
            found[name] = member[0]
        elif isinstance(member, dict) and depth:
            found |= {f"{name}.{path}": each for path, each in _lists(member, depth - 1).items()}
    return found


def _tables(value: dict[str, object], depth: int = 0) -> dict[str, dict[str, object]]:
    """Like _lists(), for the members that are objects of objects, as TinyDB's tables are."""
    found = {}
    for name, member in value.items():
        if isinstance(member, dict) and _is_of_objects(member):
            first = next(iter(member.values()), None)
            if isinstance(first, dict):
                found[name] = first
        if isinstance(member, dict) and depth:
            found |= {f"{name}.{path}": each for path, each in _tables(member, depth - 1).items()}
    return found


def _is_of_objects(value: dict[str, object]) -> bool:
    return all(each is None or isinstance(each, dict) for each in value.values())


def _field(record: object, path: str, default: object = None) -> object:
    """Return the field with this name, or else the one at this path, such as "user.id"."""
    if not isinstance(record, dict):
        return default
    if path in record:
        return record[path]
    name, dot, rest = path.partition(".")
    return _field(record.get(name), rest, default) if dot else default


def _has(record: object, path: str) -> bool:
    return _field(record, path, ...) is not ...


def _texts(record: object) -> list[str]:
    """Return the fields that could be a key."""
    fields = record.items() if isinstance(record, dict) else ()
    return [name for name, value in fields if _text(value) is not None]


def _text(value: object) -> str | None:
    """Return a field's text or number, also from within MongoDB's {"$oid": "..."} and the like."""
    if isinstance(value, dict) and len(value) == 1 and next(iter(value)) in _MONGO_IDS:
        (value,) = value.values()
    return value if isinstance(value, str) else None


def _key_option(record: object) -> list[str]:
    names = _texts(record)
    return ["--key", likely_key(names) or names[0]] if names else []


# -- stepping through the text ---------------------------------------------------------------------


def _refuse_constant(word: str) -> NoReturn:
    raise ValueError(f"{word} is not JSON; write null")


# Numbers stay text: as a key, 1.10 is not 1.1.
_DECODER: Final = json.JSONDecoder(parse_int=str, parse_float=str, parse_constant=_refuse_constant)


class _Scanner:
    """A position in a JSON text whose lines end with "\\n". Methods raise InvalidArgument."""

    def __init__(self, source: TextIO) -> None:
        self._source = source
        self._text = ""
        self._at = 0
        self._line = 1
        self._counted = 0  # the index in `_text` up to which `_line` has counted

    def line(self) -> int:
        """Return the line of the next token."""
        self.peek()
        return self._count_lines()

    def peek(self) -> str:
        """Skip white space, and return the next character; "" at the end."""
        while (first := self._text[self._at : self._at + 1]) in _BLANKS:
            if first:
                self._at = next(_SPACE.finditer(self._text, self._at)).end()
            elif not self._read_more():
                break
        return first

    def items(self) -> Iterator[str | None]:
        """Enter an array or object. Before each value, which the caller reads, yield its name."""
        is_object = self._take("[{") == "{"
        end = "}" if is_object else "]"
        if self.peek() == end:
            self._take(end)
            return
        while True:
            name = None
            if is_object:
                if self.peek() != '"':
                    self.fail("expected a name in double quotes")
                name = str(self.value()[0])
                self._take(":")
            yield name
            if self._take("," + end) == end:
                return

    def value(self) -> tuple[object, str]:
        """Read the next value; return it, and its text."""
        self.peek()
        while True:
            try:
                value, end = _DECODER.raw_decode(self._text, self._at)
                if len(self._text) - end > _TOKEN or not self._read_more():
                    start, self._at = self._at, end
                    return value, self._text[start:end]
            except json.JSONDecodeError as error:
                is_cut = len(self._text) - error.pos <= _TOKEN or "Unterminated" in error.msg
                if not (is_cut and self._read_more()):
                    self.fail(error.msg.removesuffix(" at").lower(), error.pos)
            except ValueError as error:
                raise InvalidArgument(f"line {self.line()}: {error}") from None
            except RecursionError:
                raise InvalidArgument(
                    f"line {self.line()}: the JSON is nested too deeply for Python's recursion "
                    f"limit, {sys.getrecursionlimit()}"
                ) from None

    def buffered_value(self) -> object:
        """Read the next array or object if all of it is in the buffer; otherwise return None."""
        with suppress(ValueError, RecursionError):
            value, self._at = _DECODER.raw_decode(self._text, self._at)
            return value
        return None

    def fail(self, problem: str, at: int | None = None) -> NoReturn:
        """Raise the error for the text at an index of the buffer; by default for the next token."""
        at = self._at if at is None else at
        line = self._count_lines() + self._text.count("\n", self._at, at)
        found = self._text[at : at + 20].partition("\n")[0]
        where = repr(found) if self._text[at:].strip() else "the end of the file"
        raise InvalidArgument(f"line {line}: not JSON: {problem} at {where}")

    def _take(self, allowed: str) -> str:
        found = self.peek()
        if not found or found not in allowed:
            self.fail(f"expected {' or '.join(map(repr, allowed))}")
        self._at += 1
        return found

    def _count_lines(self) -> int:
        self._line += self._text.count("\n", self._counted, self._at)
        self._counted = self._at
        return self._line

    def _read_more(self) -> bool:
        """Double the unparsed part of the buffer; return False at the end of the file.

        value() parses a long value again after each read, and doubling keeps that cost linear.
        """
        left = len(self._text) - self._at
        # To see that a record has ended, value() needs more than _TOKEN characters after it.
        allowed = MAX_CHARACTERS + _TOKEN + 1 - left
        if allowed <= 0:
            line = self._count_lines()
            raise InvalidArgument(f"line {line}: a record has over {MAX_CHARACTERS} characters")
        more = self._source.read(min(max(_PIECE, left), allowed))
        if more:
            self._count_lines()
            self._text, self._at, self._counted = self._text[self._at :] + more, 0, 0
        return bool(more)
