"""Writes the keys of an import, counts what happened to each, and prints the report.

Every key is counted once, in one field of Tally. Skipped keys are always reported.

Not here: reading the keys (redis.py, rdb.py).

Threading: the main thread.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, Final, NoReturn

import click

from marram.cli.imports.skipped import SkippedKeys, number_of, skipped_text
from marram.cli.options import print_json
from marram.cli.sink import DelayedJobs, Sink, in_doubt
from marram.foundation.options import size_text
from marram.storage.interchange.dump import Row

CHANGED: Final = "changed meanwhile"
"""Stands for the type in Tally.others, if a key got another type while it was read."""


@dataclass(slots=True)
class Tally:
    """What happened to the keys of an import.

    kept: the key existed already, and --keep-existing was given.
    gone: it had expired or was deleted before it was read.
    others: skipped because its type is unsupported, or changed during the import.
    unfit: skipped because the store can't hold it, for example because it is too long.
    in_flight: it is being written. After an exception its outcome is unknown.
    """

    copied: int = 0
    copied_bytes: int = 0
    kept: int = 0
    gone: int = 0
    in_flight: int = 0
    others: dict[str, SkippedKeys] = field(default_factory=dict)  # by type
    unfit: dict[str, SkippedKeys] = field(default_factory=dict)  # by reason


class Importer:
    """Checks keys against the sink's limits, writes them, and keeps the tally."""

    def __init__(self, sink: Sink, tally: Tally, *, replaces: bool) -> None:
        """replaces: overwrite existing keys."""
        self.sink = sink
        self.tally = tally
        self._replaces = replaces
        self._delayed = DelayedJobs(is_sorted=False)

    def write(self, rows: list[Row]) -> None:
        """Write a batch of rows of one keyspace. Some rows may wait for finish()."""
        if rows := self._delayed.hold(rows):
            self._write(rows)

    def finish(self) -> None:
        """Write the rows that have to come last."""
        for rows in self._delayed.release():
            self._write(rows)

    def _write(self, rows: list[Row]) -> None:
        tally, written = self.tally, rows
        tally.in_flight = len(rows)
        if self._replaces:
            self.sink.apply(rows)
        else:
            written = self.sink.apply_new(rows)
            tally.kept += len(rows) - len(written)
        tally.copied, tally.in_flight = tally.copied + len(written), 0
        tally.copied_bytes += sum(len(row[1]) + len(row[2]) for row in written)

    def takes_key(self, database: int, key: bytes) -> bool:
        """Return whether the sink accepts this key; if not, count it as skipped."""
        if key and len(key) <= self.sink.max_key_bytes:
            return True
        longest = size_text(self.sink.max_key_bytes)
        self.skip(database, key, f"key longer than {longest}" if key else "empty key")
        return False

    def takes_value(self, database: int, key: bytes, size_bytes: int, most: int) -> bool:
        """Return whether a value has at most `most` bytes; if not, count its key as skipped."""
        if size_bytes > most:
            self.skip(database, key, f"value longer than {size_text(most)}")
        return size_bytes <= most

    def skip(self, database: int, key: bytes, reason: str) -> None:
        """Count a key that the store can't hold."""
        self.tally.unfit.setdefault(reason, SkippedKeys()).add(database, key)


# -- the report ------------------------------------------------------------------------------------


def report(
    tally: Tally, outcome: dict[str, Any], *, skips: bool, is_part: bool, as_json: bool
) -> None:
    """Print the report. Raises click.ClickException if keys or functions were skipped.

    skips: functions, and keys of unsupported types, are no error (--skip-other-types).
    is_part: the options select some of the keys, so the functions were not asked for.
    """
    skipped = [(name, keys) for name, keys in tally.others.items() if name == CHANGED or not skips]
    lacks_functions = bool(outcome.get("libraries")) and not (skips or is_part)
    ok = not (skipped or tally.unfit or lacks_functions)
    if as_json:
        print_json({"ok": ok, **_figures(tally), **outcome})
    else:
        others = (
            f"; skipped: {skipped_text([*tally.others.items()])}" if ok and tally.others else ""
        )
        click.echo(f"OK ({_counts(tally)}{others})" if ok else _counts(tally))
        if outcome.get("libraries"):
            click.echo(
                f"Libraries of functions ({outcome['libraries']}) were skipped: copy them with "
                "FUNCTION DUMP on the Redis and FUNCTION RESTORE here."
            )
    if ok:
        return
    if not (skipped or tally.unfit):
        raise click.ClickException(
            "all keys were copied, but not the functions; --skip-other-types skips them without "
            "an error"
        )
    reasons = skipped_text([*skipped, *tally.unfit.items()])
    hint = "" if tally.unfit else "; --skip-other-types skips them without an error"
    if CHANGED in tally.others:
        hint = "; run it again for those that changed"
    count = sum(each.count for _, each in [*skipped, *tally.unfit.items()])
    raise click.ClickException(
        f"{number_of(count, 'key')} cannot be stored and {'was' if count == 1 else 'were'} "
        f"skipped: {reasons}{hint}"
    )


def fail(error: Exception, tally: Tally, outcome: dict[str, Any], as_json: bool) -> NoReturn:
    """Raise click.ClickException with the error and how many keys were copied before it."""
    from marram.cli.app import describe

    message = f"{describe(error)}; {so_far(tally)}"
    if as_json:
        print_json({"ok": False, "error": message, **_figures(tally), **outcome})
    raise click.ClickException(message) from error


def so_far(tally: Tally) -> str:
    """How far the import got, as the end of an error message."""
    if not tally.copied and not tally.in_flight:
        return "nothing was copied"
    copied = number_of(tally.copied, "key")
    return f"{copied} copied so far{in_doubt(tally.in_flight)}; run it again for the others"


def _counts(tally: Tally) -> str:
    parts = [f"{number_of(tally.copied, 'key')} copied, {size_text(tally.copied_bytes)}"]
    if tally.kept:
        parts.append(f"{tally.kept} kept as they were")
    if tally.gone:
        parts.append(f"{tally.gone} expired or deleted meanwhile")
    return ", ".join(parts)


def _figures(tally: Tally) -> dict[str, Any]:
    return {
        "copied": tally.copied,
        "copied_bytes": tally.copied_bytes,
        "kept": tally.kept,
        "gone": tally.gone,
        "other_types": {name: skipped.figures() for name, skipped in tally.others.items()},
        "unfit": {name: skipped.figures() for name, skipped in tally.unfit.items()},
    }
