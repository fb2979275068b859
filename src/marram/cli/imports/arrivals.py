"""Keys that come from a Redis: written, kept, gone or left behind, and what is said of them.

Owns the counts and the report; not where the keys come from (redis_import.py, rdb_import.py).

A1  every key is counted once: copied, kept, gone, of another type, or not fit. None of the latter
    two is left behind without a word.

Threading: the main thread.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, NoReturn

import click

from marram.cli.imports.skipped import Left, lefts_text, number_of
from marram.cli.options import print_json
from marram.cli.render import size_text
from marram.cli.sink import Sink
from marram.storage.interchange.dump import Row


@dataclass(slots=True)
class Tally:
    """What became of the keys (A1)."""

    copied: int = 0
    copied_bytes: int = 0
    kept: int = 0
    gone: int = 0
    others: dict[str, Left] = field(default_factory=dict)  # by type
    unfit: dict[str, Left] = field(default_factory=dict)  # by reason


class Arrivals:
    """Where they go."""

    def __init__(self, sink: Sink, tally: Tally, *, replaces: bool) -> None:
        """replaces: also keys that are there."""
        self.sink = sink
        self.tally = tally
        self._replaces = replaces

    def write(self, rows: list[Row]) -> None:
        """Write some, of one keyspace."""
        tally, written = self.tally, rows
        if self._replaces:
            self.sink.apply(rows)
        else:
            written = self.sink.apply_new(rows)
            tally.kept += len(rows) - len(written)
        tally.copied += len(written)
        tally.copied_bytes += sum(len(row[1]) + len(row[2]) for row in written)

    def takes_key(self, database: int, key: bytes) -> bool:
        """Whether a key fits; else it is counted."""
        if key and len(key) <= self.sink.max_key_bytes:
            return True
        longest = size_text(self.sink.max_key_bytes)
        self.leave(database, key, f"key longer than {longest}" if key else "empty key")
        return False

    def takes_value(self, database: int, key: bytes, size_bytes: int, most: int) -> bool:
        """Whether a value has at most so many bytes; else it is counted."""
        if size_bytes > most:
            self.leave(database, key, f"value longer than {size_text(most)}")
        return size_bytes <= most

    def leave(self, database: int, key: bytes, reason: str) -> None:
        """Count a key that does not fit."""
        self.tally.unfit.setdefault(reason, Left()).add(database, key)


# -- the report ------------------------------------------------------------------------------------


def report(tally: Tally, outcome: dict[str, Any], skips: bool, as_json: bool) -> None:
    """Print what happened. Raises click.ClickException: keys were left behind."""
    left = [] if skips else [*tally.others.items()]
    ok = not left and not tally.unfit
    if as_json:
        print_json({"ok": ok, **_figures(tally), **outcome})
    else:
        others = f"; left: {lefts_text([*tally.others.items()])}" if ok and tally.others else ""
        click.echo(f"OK ({_counts(tally)}{others})" if ok else _counts(tally))
        if outcome.get("libraries"):
            click.echo(
                f"Libraries of functions ({outcome['libraries']}) were left: FUNCTION DUMP there "
                "and FUNCTION RESTORE here copy them."
            )
        if outcome["cluster"]:
            click.echo("This was one node of a cluster; import from each of its primaries.")
    if ok:
        return
    reasons = lefts_text([*left, *tally.unfit.items()])
    hint = "; --skip-other-types leaves them and succeeds" if left and not tally.unfit else ""
    count = sum(each.count for _, each in [*left, *tally.unfit.items()])
    raise click.ClickException(
        f"{number_of(count, 'key')} cannot be kept here and {'was' if count == 1 else 'were'} "
        f"left: {reasons}{hint}"
    )


def fail(error: Exception, tally: Tally, outcome: dict[str, Any], as_json: bool) -> NoReturn:
    """Raises click.ClickException: what went wrong, and how far it came."""
    from marram.cli.app import describe

    message = f"{describe(error)}; {so_far(tally)}"
    if as_json:
        print_json({"ok": False, "error": message, **_figures(tally), **outcome})
    raise click.ClickException(message) from error


def so_far(tally: Tally) -> str:
    """What an error adds."""
    if not tally.copied:
        return "nothing was copied"
    return f"{number_of(tally.copied, 'key')} copied before stay; run it again for the others"


def _counts(tally: Tally) -> str:
    parts = [f"{number_of(tally.copied, 'key')} copied, {size_text(tally.copied_bytes)}"]
    if tally.kept:
        parts.append(f"{tally.kept} kept as they were")
    if tally.gone:
        parts.append(f"{tally.gone} gone meanwhile")
    return ", ".join(parts)


def _figures(tally: Tally) -> dict[str, Any]:
    return {
        "copied": tally.copied,
        "copied_bytes": tally.copied_bytes,
        "kept": tally.kept,
        "gone": tally.gone,
        "other_types": {name: left.figures() for name, left in tally.others.items()},
        "unfit": {name: left.figures() for name, left in tally.unfit.items()},
    }
