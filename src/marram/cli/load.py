"""The command load: a dump, or the records of a CSV or JSON file, into a store.

A gzip file's checksum is checked before the first write, and so is the end of a dump. For that, a
pipe is copied to a temporary file.

The command streams, and writes in batches. A line that can't be read stops it before any row of
that line's batch is written, and the error says what was loaded. A record without a usable key is
skipped and reported. After Ctrl-C or a failed write, the command says how much it has loaded. A new
store is created only when its first batch is written.

Not here: the formats (storage/interchange/), and writing the batches (sink.py).
Threading: the main thread, which also reports the progress.
"""

from __future__ import annotations

import gc
import io
import os
import shlex
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from functools import cache, partial
from itertools import chain, islice
from typing import BinaryIO

import click

from marram.api.handles.loading import survey
from marram.cli import progress
from marram.cli.imports.rereading import can_reread, temporary_copy
from marram.cli.imports.skipped import number_of
from marram.cli.options import (
    ENGINE_IS_THE_SERVERS,
    KEYSPACES,
    Location,
    UserPath,
    engine_option,
    json_option,
    print_json,
    store_options,
)
from marram.cli.progress import Callback
from marram.cli.shell.parse import unquote
from marram.cli.sink import Batches, Sink, in_doubt, longest, sink_for
from marram.errors import Error, InvalidArgument
from marram.foundation.coding.entry import TYPE_STRING
from marram.foundation.env import layout, posix_env
from marram.foundation.env.paths import without_password
from marram.foundation.options import Options
from marram.storage.interchange.csv_records import Dialect, csv_options, csv_records
from marram.storage.interchange.dump import FIELDS, UNFINISHED, Row, Unfinished, read_rows
from marram.storage.interchange.json_records import (
    first_fields,
    is_json,
    json_options,
    json_records,
    place_of_records,
)
from marram.storage.interchange.records import NeedsOptions, Record, listed, unique_slices
from marram.storage.interchange.text_stream import GZIP, PIECE_BYTES, open_text
from marram.storage.store.commit.group import BATCH_BYTES_MAX

_GC_THRESHOLD = 50_000
_SHOWN_SKIPS = 20
_DUMP = 'Without --key, load reads a dump: JSON Lines such as {"key": "a", "value": "text"}'
_TABLE = "A table needs --key, and a first row with the names of its columns"


@dataclass(frozen=True, slots=True)
class _Plan:
    """How records become rows. key: the field that is the key; None with --by-name."""

    key: str | None
    within: str | None
    prefix: bytes
    keyspace: int
    dialect: Dialect


class _Report:
    """The counts of a load. It prints notes, and the first skipped records, on stderr."""

    def __init__(self) -> None:
        self.expired = self.skipped = 0
        self.skips: list[tuple[int, str]] = []
        self.batches: Batches | None = None  # None until the writing begins

    @property
    def loaded(self) -> int:
        return self.batches.written if self.batches else 0

    def note(self, message: str) -> None:
        print(f"Note: {message}", file=sys.stderr)

    def skip(self, line: int, reason: str) -> None:
        self.skipped += 1
        if self.skipped <= _SHOWN_SKIPS:
            self.skips.append((line, reason))

    def so_far(self) -> str:
        """How far the load got, as the end of an error message."""
        in_flight = self.batches.in_flight if self.batches else 0
        return f"{number_of(self.loaded, 'record')} loaded{in_doubt(in_flight)}"

    @contextmanager
    def saying_if_interrupted(self) -> Iterator[None]:
        """If Ctrl-C ends the context, print how far the load got."""
        try:
            yield
        except KeyboardInterrupt:
            click.echo(f"interrupted; {self.so_far()}", err=True)
            raise

    def end(self, *, as_json: bool) -> None:
        """Print the outcome. Raises click.ClickException if records were skipped."""
        skips = sorted(self.skips)
        if as_json:
            figures = {"ok": not skips, "records": self.loaded, "expired": self.expired}
            examples = [{"line": line, "reason": reason} for line, reason in skips]
            print_json(figures | ({"skipped": self.skipped, "examples": examples} if skips else {}))
        elif not skips:
            expired = f", {self.expired} expired" if self.expired else ""
            click.echo(f"OK ({self.loaded} records{expired})")
        for line, reason in skips:
            click.echo(f"line {line}: {reason}", err=True)
        if skips:
            skipped = number_of(self.skipped, "record")
            raise click.ClickException(f"{skipped} skipped, and {self.loaded} loaded")


def _encoding(_: click.Context, __: click.Parameter, name: str | None) -> str | None:
    try:
        "a".encode(name or "utf-8")
    except (LookupError, ValueError):
        raise click.BadParameter(f"{name!r} is unknown; write a name such as cp1250") from None
    return name


@click.command()
@store_options
@click.option(
    "--key",
    metavar="FIELD",
    help="The column or field that is each record's key, such as id or user.id.",
)
@click.option("--by-name", is_flag=True, help="Store each member of a JSON object under its name.")
@click.option(
    "--prefix", default="", help="A prefix to add to each record's key, such as 'users/'."
)
@click.option(
    "--in",
    "within",
    metavar="PATH",
    help="Where in a JSON object the records are, such as data.users.",
)
@click.option(
    "--encoding",
    metavar="NAME",
    callback=_encoding,
    help="The encoding of a file without a byte order mark, such as cp1252 [UTF-8].",
)
@click.option(
    "--quotes/--no-quotes",
    default=None,
    help="Whether a table's cells may be quoted [yes, but stop where that is in doubt].",
)
@click.option(
    "--pad-rows", is_flag=True, help="Accept rows with too few or too many empty cells at the end."
)
@click.option(
    "--one-header/--many-headers",
    default=None,
    help="Whether all rows below the header are data, or some are headers [stop if in doubt].",
)
@click.option(
    "-n",
    "--keyspace",
    "into",
    type=click.IntRange(0, KEYSPACES - 1),
    help="The keyspace for records [0].",
)
@click.option("--no-create", is_flag=True, help="Fail if the directory has no store.")
@engine_option
@json_option
@click.argument("file", default="-", type=UserPath(dir_okay=False, allow_dash=True))
def load(
    location: Location,
    key: str | None,
    by_name: bool,
    prefix: str,
    within: str | None,
    encoding: str | None,
    quotes: bool | None,
    pad_rows: bool,
    one_header: bool | None,
    into: int | None,
    no_create: bool,
    engine: str | None,
    as_json: bool,
    file: str,
) -> None:
    """Load a CSV file, a JSON file or a dump from FILE [stdin], which may be gzipped.

    With --key, each row of a table (CSV, TSV) or each object of JSON (an array, JSON Lines) is
    stored as JSON. Records with a missing or duplicate key are skipped and reported, and the
    command then fails.

    \b
    marram load users.csv --key id --prefix users/
    marram load settings.json --by-name

    Without --key or --by-name, FILE is JSON Lines as `marram dump` writes them; expired keys are
    left out. Existing keys with the same name are overwritten, and other keys are kept.
    """
    if location.directory is None and engine is not None:
        raise click.UsageError(ENGINE_IS_THE_SERVERS)
    if key is not None and (by_name or not key):
        raise click.UsageError("give --key with the name of a field, or --by-name")
    dialect = Dialect(quotes, pad_rows, one_header)
    keyspace = location.chosen_keyspace(into) or 0
    plan = _Plan(key, within, unquote(prefix), keyspace, dialect) if key or by_name else None
    if plan is None and (prefix or within is not None or into is not None):
        raise click.UsageError("--prefix, --in and --keyspace need --key or --by-name")
    if plan is None:
        location.check_has_all_keyspaces()
    report = _Report()
    with report.saying_if_interrupted(), ExitStack() as stack:

        @cache
        def opened() -> Sink:
            db = location.open(create=not no_create, engine=engine)
            return sink_for(stack.enter_context(closing(db)))

        def sink() -> Sink:
            return opened() if no_create or not _is_new(location) else _NewStore(opened)

        source = sys.stdin.buffer if file == "-" else stack.enter_context(open(file, "rb"))
        on_progress = stack.enter_context(progress.show("load", size=True))
        # Run the garbage collector less often. Rows have no reference cycles, and with the default
        # threshold it takes a fifth of the time.
        stack.callback(gc.set_threshold, *gc.get_threshold())
        gc.set_threshold(_GC_THRESHOLD)
        try:
            text = _Input(source, encoding, stack, on_progress)
            if plan is None:
                _load_dump(text, sink, report)
            else:
                _load_records(text, plan, sink, report)
        except NeedsOptions as error:
            raise InvalidArgument(f"{error}{_advice(error.options)}") from None
        except MemoryError:
            raise InvalidArgument("there is not enough memory for one of the records") from None
        except (Error, OSError) as error:
            # An InvalidArgument has its count already, and in the other cases nothing was written.
            if isinstance(error, InvalidArgument) or report.batches is None or _is_new(location):
                raise
            raise click.ClickException(f"{error}; {report.so_far()}") from error
        if not report.skipped:
            # Create the store even if there were no rows, as in the dump of an empty store.
            opened()
    report.end(as_json=as_json)


class _Input:
    """The text to load, in UTF-8. A gzip file is checked at once. Raises InvalidArgument.

    head: the text's beginning. is_plain_file: the input is neither a pipe nor gzipped.
    """

    def __init__(
        self, source: BinaryIO, encoding: str | None, stack: ExitStack, on_progress: Callback | None
    ) -> None:
        self._stack, self._on_progress = stack, on_progress
        # This is the file, the text's offset in it, and its encoding. It is None for a pipe.
        self._origin = (source, source.tell(), encoding) if can_reread(source) else None
        self._end = b"" if self._origin is None else _last_piece(source)
        pieces = _pieces(source, on_progress)
        first = next(pieces)
        self.is_plain_file = self._origin is not None and not first.startswith(GZIP)
        self._unread: BinaryIO | None = None
        if first.startswith(GZIP):
            if self._origin is None:
                self._origin = temporary_copy(chain([first], pieces), stack), 0, encoding
            head, stream = self._reopen()
            for piece in iter(partial(stream.read, PIECE_BYTES), b""):
                self._end = piece
        else:
            head, self._unread = open_text(chain([first], pieces), encoding)
        self.head = head.decode(errors="surrogateescape")

    def read(self) -> BinaryIO:
        """Return the text from its beginning, for the last time."""
        stream, self._unread = self._unread, None
        return stream or self._reopen()[1]

    def preview(self) -> BinaryIO:
        """Like read(), which may still follow."""
        self._copy_pipe()
        return self.read()

    def end(self) -> bytes:
        """Return the last bytes, possibly in the file's own encoding. read() may still follow."""
        self._copy_pipe()
        return self._end

    def _copy_pipe(self) -> None:
        if self._origin is None:
            copy = temporary_copy(iter(partial(self.read().read, PIECE_BYTES), b""), self._stack)
            self._origin, self._end = (copy, 0, None), _last_piece(copy)

    def _reopen(self) -> tuple[bytes, BinaryIO]:
        assert self._origin is not None
        file, start, encoding = self._origin
        file.seek(start)
        return open_text(_pieces(file, self._on_progress), encoding)


def _last_piece(file: BinaryIO) -> bytes:
    """Return the end of a file, and keep its offset."""
    start = file.tell()
    file.seek(max(start, file.seek(0, os.SEEK_END) - PIECE_BYTES))
    piece = file.read()
    file.seek(start)
    return piece


def _pieces(source: BinaryIO, on_progress: Callback | None) -> Iterator[bytes]:
    size = done = 0
    if can_reread(source):  # a pipe has no size
        done, size = source.tell(), source.seek(0, os.SEEK_END)
        source.seek(done)
    while True:
        piece = source.read(PIECE_BYTES)
        done += len(piece)
        if on_progress is not None:
            on_progress(done, size)
        yield piece
        if len(piece) < PIECE_BYTES:  # on a terminal, another read would wait for another Ctrl-D
            return


def _advice(options: list[str]) -> str:
    """Return a hint that repeats the current command with `options` in place of its --key."""
    if not options or not "".join(options).isprintable():
        return ""
    given = click.get_current_context().params
    words = ["marram", "load", *([] if given["file"] == "-" else [given["file"]]), *options]
    if given["address"] and without_password(given["address"]) != given["address"]:
        given = given | {"address": "URL"}
    kept = {"prefix": "--prefix", "encoding": "--encoding", "into": "--keyspace"}
    kept |= {"directory": "--dir", "address": "--connect", "engine": "--engine"}
    for name, flag in kept.items():
        words += [flag, str(given[name])] if given[name] else []
    words += ["--pad-rows"] * given["pad_rows"] + ["--ask-password"] * given["ask_password"]
    if given["one_header"] is not None:
        words.append("--one-header" if given["one_header"] else "--many-headers")
    return f". Try: {shlex.join(words)}"


# -- a store that does not exist yet ---------------------------------------------------------------


def _is_new(location: Location) -> bool:
    directory = location.directory
    return directory is not None and not os.path.exists(os.path.join(directory, layout.VERSION))


class _NewStore:
    """A Sink with the limits of a new store. It calls opened() only when it needs the store."""

    def __init__(self, opened: Callable[[], Sink]) -> None:
        self._opened = opened
        self.max_key_bytes: int = Options().max_key_bytes
        self.max_value_bytes: int = Options().max_value_bytes
        self.max_collection_bytes: int = BATCH_BYTES_MAX

    def now_ms(self) -> int:
        return posix_env().wall_ms()

    def apply(self, rows: list[Row]) -> None:
        self._opened().apply(rows)

    def missing(self, keyspace: int, keys: Sequence[bytes]) -> list[bytes]:
        return self._opened().missing(keyspace, keys)

    def apply_new(self, rows: list[Row]) -> list[Row]:
        return self._opened().apply_new(rows)


# -- records ---------------------------------------------------------------------------------------


def _records(text: _Input, plan: _Plan, report: _Report) -> Iterator[Record]:
    """Return the records of a table or of JSON. Raises InvalidArgument."""
    head, key, within = text.head, plan.key, plan.within
    # In a table, a line break within a cell stays as it is.
    newline = None if is_json(head) else ""
    decoded = partial(io.TextIOWrapper, encoding="utf-8", errors="surrogateescape", newline=newline)
    if is_json(head):
        if key is not None and within is None:
            within = place_of_records(head, key, lambda: decoded(text.preview()), report)
        return json_records(decoded(text.read()), head, key, within, report)
    if key is None or within is not None:
        raise NeedsOptions("--by-name and --in are for a JSON object", csv_options(head))
    return csv_records(decoded(text.read()), head, key, report, plan.dialect)


def _load_records(
    text: _Input, plan: _Plan, open_sink: Callable[[], Sink], report: _Report
) -> None:
    """Raises InvalidArgument."""
    try:
        slices = unique_slices(_records(text, plan, report), report)
        # Read first, so that a bad file is refused without waiting for a large store to open.
        first = list(islice(slices, 1))
        sink = open_sink()
        batches = report.batches = Batches(sink)
        for found in chain(first, slices):
            rows = []
            for line, key, value in found:
                if len(plan.prefix + key) > sink.max_key_bytes or len(value) > sink.max_value_bytes:
                    report.skip(line, "the key or the value is too long")
                else:
                    rows.append((plan.keyspace, plan.prefix + key, value, 0, TYPE_STRING))
            batches.extend(rows)
    except InvalidArgument as error:
        before = f"{report.loaded} records were" if report.loaded else "nothing was"
        error.args = (f"{error}; {before} loaded",)
        raise
    batches.write()


# -- dumps -----------------------------------------------------------------------------------------


def _load_dump(text: _Input, open_sink: Callable[[], Sink], report: _Report) -> None:
    """Raises InvalidArgument for a bad line, and NeedsOptions if that is the first one."""
    head = text.head
    # Up to 0.10.0, the dump of an empty store was an empty file.
    if not head and not text.is_plain_file:
        raise InvalidArgument(
            "the input is empty, so the command that wrote it has probably failed; nothing was "
            "loaded. The dump of an empty store must be one empty line"
        )
    try:
        # Reject JSON that is not a dump early. A large file may be a single line, which read_rows()
        # would read to its end.
        names = first_fields(head)
        if "\n" not in head.strip() and names and names[0] not in FIELDS:
            raise InvalidArgument(f"line 1: unknown field {listed(names[:1])}")
        # Don't copy a pipe whose first line will be refused.
        end = text.end() if names and FIELDS.issuperset(names) else b""
        slices = read_rows(text.read())
        first = list(islice(slices, 1))
        # In UTF-16 and UTF-32, zeros may follow the last brace.
        if first and end.rstrip(b" \t\r\n\v\f\0")[-1:] not in (b"}", b""):
            raise Unfinished(UNFINISHED)
    except Unfinished as error:
        raise InvalidArgument(f"{error}; nothing was loaded") from None
    except InvalidArgument as error:
        options = json_options(head) if is_json(head) else csv_options(head)
        forms = _DUMP if options or is_json(head) else f"{_DUMP}. {_TABLE}"
        raise NeedsOptions(f"{error}; nothing was loaded. {forms}", options) from None
    _write_dump(chain(first, slices), open_sink(), report)


def _write_dump(slices: Iterable[tuple[int, list[Row]]], sink: Sink, report: _Report) -> None:
    """Write the rows that have not expired. Raises InvalidArgument."""
    now_ms = sink.now_ms()
    batches = report.batches = Batches(sink)
    last_line = 0
    try:
        for first, rows in slices:
            # HOT: usually all rows are fine, and are added without a call for each row.
            if _are_all_fine(rows, sink, now_ms):
                if batches.extend(rows):
                    last_line = first + len(rows) - 1 - batches.waiting
            else:
                for number, row in enumerate(rows, first):
                    if len(row[1]) > sink.max_key_bytes or len(row[2]) > longest(sink, row[4]):
                        raise InvalidArgument(f"line {number}: the key or the value is too long")
                    if 0 < row[3] <= now_ms:
                        report.expired += 1
                    elif batches.add(row):
                        last_line = number - 1
    except InvalidArgument as error:
        before = f"lines 1 to {last_line} were loaded" if last_line else "nothing was loaded"
        if last_line and batches.delayed.rows:
            before += ", except the states of delayed jobs"
        raise InvalidArgument(f"{error}; {before}") from None
    batches.write()


def _are_all_fine(rows: list[Row], sink: Sink, now_ms: int) -> bool:
    """Whether the rows are of one keyspace, and none has expired or may be too long."""
    are_plain, longest_key, size_bytes = survey(rows)
    if longest_key > sink.max_key_bytes:
        return False
    if size_bytes > min(sink.max_value_bytes, sink.max_collection_bytes):
        return False
    return are_plain or all(row[0] == rows[0][0] and not 0 < row[3] <= now_ms for row in rows)
