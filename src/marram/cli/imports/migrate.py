"""The command migrate: copy a diskcache, sqlitedict, shelve or dbm store into marram.

Converts keys and values to bytes, and reports every key as copied, expired, or skipped with a
reason. Nothing is unpickled without --allow-pickle. With it, only plain data is accepted, and is
re-encoded with the codec that --value names.

Keys that the source keeps apart, such as 1, "1" and b"1", may become the same bytes. The first of
them is copied, and the others are reported.

With --tags, each diskcache item that has a tag also gets an index key with the same deadline,
PREFIX + tag + "/" + key, whose value is the item's key.

Keys that were written stay written if the command fails later, and it is safe to run it again.

Not here: reading those packages' files (old_stores.py), and writing rows (cli/sink.py).

Threading: the main thread.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, closing, nullcontext
from dataclasses import dataclass, field
from itertools import chain
from typing import Any

import click

from marram.api.codecs.values import CODECS, Codec, to_json, value_codec
from marram.cli import progress
from marram.cli.imports.old_stores import CUT, MISSING, Item, Pickled, kind_of, read
from marram.cli.imports.skipped import SkippedKeys, number_of, skipped_text
from marram.cli.options import (
    ENGINE_IS_THE_SERVERS,
    Location,
    UserPath,
    engine_option,
    json_option,
    location_options,
    print_json,
)
from marram.cli.progress import Callback
from marram.cli.shell.parse import unquote
from marram.cli.sink import Batches, Sink, sink_for
from marram.cli.transfer import Rows, all_rows
from marram.errors import Error
from marram.foundation.coding.entry import TYPE_STRING
from marram.foundation.env import layout
from marram.foundation.options import size_text
from marram.storage.interchange.records import Origin, seen_keys

# Don't reword the reasons for skipping: they are keys of the JSON report, which scripts read.
_UNFIT = "not for --value"
_PROGRESS_KEYS = 1000  # keys between two updates of the progress bar


class _Skipped(Exception):
    """A key can't be copied; the message is the reason."""


@dataclass(slots=True)
class _Tally:
    """What happened to the keys. skipped: by reason. tagged: the copied ones that have a tag."""

    copied: int = 0
    copied_bytes: int = 0
    expired: int = 0
    tagged: int = 0
    skipped: dict[str, SkippedKeys] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class _Plan:
    """How keys and values are converted. values: the codec; None to use _plain()."""

    keyspace: int
    prefix: bytes
    values: Codec[Any] | None
    allow_pickle: bool
    tags: bytes | None  # the prefix of the index of tags


@click.command()
@click.argument("source", type=UserPath(exists=False))
@location_options
@click.option("--table", metavar="NAME", help="The table to copy, if an sqlitedict has several.")
@click.option("--prefix", default="", help="A prefix to add to every key, such as 'users/'.")
@click.option(
    "--value",
    "codec",
    type=click.Choice(sorted(CODECS)),
    metavar="|".join(sorted(CODECS)),
    help="The codec for values, as in db.typed(str, ...) [bytes unchanged, text, numbers].",
)
@click.option(
    "--allow-pickle",
    is_flag=True,
    help="Read pickles that contain only plain data; needs --value. No pickled code is run.",
)
@click.option(
    "--tags",
    metavar="PREFIX",
    help="Keep diskcache's tags, as keys PREFIX + tag + '/' + key whose value is the key.",
)
@click.option("--no-create", is_flag=True, help="Fail if the directory has no store.")
@engine_option
@json_option
def migrate(
    location: Location,
    source: str,
    table: str | None,
    prefix: str,
    codec: str | None,
    allow_pickle: bool,
    tags: str | None,
    no_create: bool,
    engine: str | None,
    as_json: bool,
) -> None:
    """Copy the diskcache, sqlitedict, shelve or dbm store at SOURCE.

    SOURCE may also be a marram directory, or a marram://, postgresql:// or etcd:// URL. Its plain
    values in keyspace 0 are copied; collections and other keyspaces' keys are reported.

    Copies keys, values and times to live. The packages need not be installed, and SOURCE is not
    changed. Existing keys are overwritten. Without --allow-pickle, pickled values are skipped and
    reported, and the command fails.
    """
    if allow_pickle and codec is None:
        raise click.UsageError(
            "--allow-pickle needs --value, to choose the format in which values are stored"
        )
    if location.directory is None and engine is not None:
        raise click.UsageError(ENGINE_IS_THE_SERVERS)
    own = _own_store(source)
    kind = kind_of(source) if own is None else "marram"
    if own is not None and codec is not None:
        raise click.UsageError("--value is for other stores; marram's values are copied unchanged")
    if table is not None and kind != "sqlitedict":
        raise click.UsageError(f"--table is for sqlitedict, but SOURCE is a {kind} store")
    if tags is not None and (kind != "diskcache" or not tags):
        raise click.UsageError("--tags is for diskcache, and needs a prefix such as 'tags/'")
    values = None if codec is None else value_codec(codec)
    index = None if tags is None else unquote(tags)
    if own is not None:
        own.check_has_all_keyspaces()
    keyspace = location.chosen_keyspace(location.keyspace or None) or 0
    plan = _Plan(keyspace, unquote(prefix), values, allow_pickle, index)
    tally = _Tally()
    with ExitStack() as stack:
        if own is None:
            items = read(source, table, has_pickles=allow_pickle)
        else:
            origin = own.open(read_only=True)
            stack.callback(origin.close)
            items = _strings(stack.enter_context(closing(all_rows(origin, None, None))), tally)
        db = location.open(create=not no_create, engine=engine)
        stack.callback(db.close)
        sink = sink_for(db)
        on_progress = stack.enter_context(progress.show("migrate"))
        try:
            # The keys of a marram store are bytes already, so they cannot collide.
            with seen_keys() if own is None else nullcontext(lambda *_: None) as add_key:
                _copy(items, sink, plan, tally, add_key, on_progress)
        except (Error, OSError) as error:
            done = number_of(tally.copied, "key")
            raise click.ClickException(f"{error}; {done} copied so far") from error
    _report(kind, tally, codec, as_json, has_tags=tags is not None)


def _own_store(source: str) -> Location | None:
    """Return the Location of a source that marram's API reads; None for any other."""
    if "://" in source:
        return Location(None, source, 0)
    is_store = os.path.isfile(os.path.join(source, layout.VERSION))
    return Location(source, None, 0) if is_store else None


def _strings(slices: Rows, tally: _Tally) -> Iterator[Item]:
    """Yield the plain values of keyspace 0, and count all other rows as skipped."""
    for keyspace, key, value, deadline_ms, type_ in chain.from_iterable(slices):
        if keyspace or type_ != TYPE_STRING:
            reason = "in another keyspace" if keyspace else "with a collection"
            tally.skipped.setdefault(reason, SkippedKeys()).add(keyspace, key)
        else:
            # Add half a millisecond, so that rounding down in _copy() gives the same deadline.
            yield Item(key, value, (deadline_ms + 0.5) / 1000 if deadline_ms else None)


def _copy(
    items: Iterable[Item],
    sink: Sink,
    plan: _Plan,
    tally: _Tally,
    add_key: Callable[[bytes, Origin], Origin | None],
    on_progress: Callback | None,
) -> None:
    """Write the items. add_key: see seen_keys()."""

    def claim(key: bytes, origin: bytes, reason: str) -> None:
        # The same origin is the same item, which a program has written again during the copy.
        if add_key(key, origin) not in (None, origin):
            raise _Skipped(reason)

    batches, index = Batches(sink), Batches(sink)
    now_ms = sink.now_ms()
    for number, item in enumerate(items, 1):
        if on_progress is not None and number % _PROGRESS_KEYS == 0:
            on_progress(number, 0)
        deadline_ms = 0 if item.until_s is None else max(1, int(item.until_s * 1000))
        if 0 < deadline_ms <= now_ms:
            tally.expired += 1
            continue
        try:
            key, value = _row(item, plan, sink)
            index_key = _index_key(item.tag, key, plan, sink)
            claim(key, type(item.key).__name__.encode(), "with the same bytes as another key")
            if index_key is not None:
                claim(index_key, b"tag of " + key, "whose tag's key is taken")
        except _Skipped as reason:
            tally.skipped.setdefault(str(reason), SkippedKeys()).add(
                plan.keyspace, _shown(item.key)
            )
            continue
        tally.copied_bytes += len(key) + len(value)
        batches.add((plan.keyspace, key, value, deadline_ms, TYPE_STRING))
        tally.copied = batches.written
        tally.tagged += item.tag is not None
        if index_key is not None:
            index.add((plan.keyspace, index_key, key, deadline_ms, TYPE_STRING))
    batches.write()
    tally.copied = batches.written
    index.write()


def _report(kind: str, tally: _Tally, codec: str | None, as_json: bool, *, has_tags: bool) -> None:
    """Print the report. Raises click.ClickException if keys were skipped."""
    skipped = tally.skipped
    if as_json:
        figures = {reason: each.figures() for reason, each in skipped.items()}
        print_json(
            {
                "ok": not skipped,
                "source": kind,
                "copied": tally.copied,
                "copied_bytes": tally.copied_bytes,
                "expired": tally.expired,
                "left": figures,
                **({"tags" if has_tags else "tags_left": tally.tagged} if tally.tagged else {}),
            }
        )
    else:
        expired = f", {tally.expired} expired" if tally.expired else ""
        copied = f"{number_of(tally.copied, 'key')} of {kind} copied"
        text = f"{copied}, {size_text(tally.copied_bytes)}{expired}"
        if tally.tagged:
            tags = number_of(tally.tagged, "tag")
            text += f", {tags}" if has_tags else f", without {tags}: see --tags"
        click.echo(text if skipped else f"OK ({text})")
    if skipped:
        count = sum(each.count for each in skipped.values())
        worded = [(_worded(reason), each) for reason, each in skipped.items()]
        message = f"{number_of(count, 'key')} skipped: {skipped_text(worded)}"
        if codec != "plain" and any(reason.startswith(_UNFIT) for reason in skipped):
            message += "; --value plain also stores sets, tuples, bytes, dates and decimals"
        raise click.ClickException(message)


def _worded(reason: str) -> str:
    """Reword a reason for skipping, so that it can follow a number of keys in a message."""
    _, is_unfit, kind = reason.partition(f"{_UNFIT}, ")
    return f"with a value of type {kind} that --value cannot store" if is_unfit else reason


def _row(item: Item, plan: _Plan, sink: Sink) -> tuple[bytes, bytes]:
    """Convert an item's key and value to bytes. Raises _Skipped."""
    if item.value is MISSING:
        raise _Skipped("whose file is missing")
    if item.value is CUT:
        raise _Skipped("whose file is cut short")
    if isinstance(item.key, Pickled):
        raise _Skipped("with a pickled key")
    try:
        key, value = plan.prefix + _plain(item.key), item.value
    except ValueError as error:  # JSON may have half of a surrogate pair
        raise _Skipped("with a key that is not text") from error
    if isinstance(value, Pickled):
        if not plan.allow_pickle:
            raise _Skipped("pickled, see --allow-pickle")
        try:
            value = value.value()
        except ValueError as error:
            raise _Skipped(f"no plain data, {error}") from error
    try:
        data = _plain(value) if plan.values is None else plan.values.encode(value)
    except (Error, TypeError, ValueError, ArithmeticError) as error:
        raise _Skipped(f"{_UNFIT}, {type(value).__name__}") from error
    if not 0 < len(key) <= sink.max_key_bytes or len(data) > sink.max_value_bytes:
        raise _Skipped("too long" if key else "with an empty key")
    return key, data


def _index_key(tag: Any, key: bytes, plan: _Plan, sink: Sink) -> bytes | None:
    """Return the key that records an item's tag; None if there is to be none. Raises _Skipped."""
    if tag is None or plan.tags is None:
        return None
    index_key = b"%b%b/%b" % (plan.tags, _plain(tag), key)
    if len(index_key) > sink.max_key_bytes or len(key) > sink.max_value_bytes:
        raise _Skipped("too long with its tag")
    return index_key


def _plain(value: Any) -> bytes:
    """Bytes as they are, text in UTF-8, numbers as text, all else as JSON. Raises ValueError."""
    if isinstance(value, bytes):
        return value
    return str(value).encode() if type(value) in (str, int, float) else to_json(value)


def _shown(key: Any) -> bytes:
    """A key for the report."""
    key = key.data if isinstance(key, Pickled) else key
    return key if isinstance(key, bytes) else str(key).encode(errors="backslashreplace")
