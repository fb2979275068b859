"""The commands get, put, delete and scan, which run one operation and exit.

Owns their arguments and output. `get` writes only the value's bytes, so `marram get k > file` makes
an exact copy. On a terminal it escapes control characters instead.

Threading: the main thread.
"""

from __future__ import annotations

import sys
from contextlib import suppress

import click

from marram.cli.options import (
    Coding,
    Location,
    coding_options,
    engine_option,
    json_option,
    location_options,
    print_json,
    write_bytes,
    write_unflushed,
)
from marram.cli.shell.parse import quote
from marram.errors import Error

EXIT_MISSING = 1
# A dump's line for an empty string ends like this.
_EMPTY_VALUE = b', "value": ""}\n'


@click.command()
@location_options
@coding_options
@json_option
@click.argument("key")
def get(location: Location, coding: Coding, as_json: bool, key: str) -> int:
    """Print the value of KEY.

    If the key does not exist, prints "key not found" on stderr and exits with code 1.
    """
    wanted = coding.read_key(key)
    with location.open(read_only=True) as db:
        value = db.get(wanted)
    if value is None:
        click.echo("key not found", err=True)
        return EXIT_MISSING
    if as_json:
        from marram.storage.interchange.dump import dump_line

        write_bytes(dump_line((0, wanted, value, 0, 0)))
    elif coding.name != "text":
        write_bytes(coding.write(value) + b"\n")
    elif sys.stdout.isatty():
        from marram.cli.render import value_text

        click.echo(value_text(value))
    else:
        write_bytes(value)
    return 0


@click.command()
@location_options
@coding_options
@json_option
@click.option("--ttl", type=float, metavar="SECONDS", help="Time to live.")
@click.option("--stdin", "from_stdin", is_flag=True, help="Read the value's bytes from stdin.")
@click.option("--no-create", is_flag=True, help="Fail if the directory has no store.")
@engine_option
@click.argument("key")
@click.argument("value", required=False)
def put(
    location: Location,
    coding: Coding,
    as_json: bool,
    ttl: float | None,
    from_stdin: bool,
    no_create: bool,
    engine: str | None,
    key: str,
    value: str | None,
) -> None:
    """Set KEY to VALUE.

    Returns when the write is durable. KEY and VALUE are text unless --hex or --base64 is given.
    """
    if (value is None) != from_stdin:
        raise click.UsageError("give VALUE, or --stdin instead of it")
    if ttl is not None and not 0 < ttl < 10**11:
        raise click.BadParameter("it must be a positive number of seconds", param_hint="'--ttl'")
    wanted = coding.read_key(key)
    data = sys.stdin.buffer.read() if value is None else coding.read(value)
    with location.open(create=not no_create, engine=engine) as db:
        db.put(wanted, data, ttl)
    if as_json:
        print_json({"ok": True})
    else:
        click.echo("OK")


@click.command()
@location_options
@coding_options
@json_option
@click.argument("keys", nargs=-1, required=True, metavar="KEY...")
def delete(location: Location, coding: Coding, as_json: bool, keys: tuple[str, ...]) -> None:
    """Delete each KEY; missing keys are ignored."""
    wanted = [coding.read_key(key) for key in keys]
    with location.open() as db:
        deleted = sum(db.delete(key) for key in wanted)
    if as_json:
        print_json({"ok": True, "deleted": deleted})
    else:
        click.echo("OK" if deleted == len(wanted) else f"OK ({deleted} of {len(wanted)} existed)")


@click.command()
@location_options
@coding_options
@json_option
@click.option("--prefix", default="", help="Only keys that begin with this.")
@click.option("--start", help="From this key on.")
@click.option("--stop", help="Up to, not including, this key.")
@click.option("--reverse", is_flag=True, help="In descending order.")
@click.option("--limit", type=click.IntRange(0), metavar="N", help="At most N keys.")
@click.option("--keys", "keys_only", is_flag=True, help="Print only the keys.")
def scan(
    location: Location,
    coding: Coding,
    as_json: bool,
    prefix: str,
    start: str | None,
    stop: str | None,
    reverse: bool,
    limit: int | None,
    keys_only: bool,
) -> None:
    """Print keys and values in key order.

    Each line has the key, a tab and the value. Anything but plain text is quoted with escapes.
    Other commands take a key in that form: `marram get '"a\\xff"'`. --json prints one JSON object
    per line. Collections are left out, with a note on stderr.
    """
    from marram.storage.interchange.dump import dump_line

    def shown(data: bytes) -> str:
        return quote(data) if coding.name == "text" else coding.write(data).decode("ascii")

    with location.open(read_only=True) as db:
        low = None if start is None else coding.read_bound(start)
        high = None if stop is None else coding.read_bound(stop)
        pairs = db.scan(coding.read_bound(prefix), low, high, reverse, limit)
        for count, (key, value) in enumerate(pairs, 1):
            # At the limit, narrow the range, so that the note below ignores later keys.
            if count == limit:
                low, high = (key, high) if reverse else (low, key)
            if as_json and keys_only:
                record = dump_line((0, key, b"", 0, 0))
                write_unflushed(record.removesuffix(_EMPTY_VALUE) + b"}\n")
            elif as_json:
                write_unflushed(dump_line((0, key, value, 0, 0)))
            else:
                # Don't use click.echo(), which flushes every line.
                line = shown(key) if keys_only else f"{shown(key)}\t{shown(value)}"
                sys.stdout.write(line)
                # With PYTHONUNBUFFERED, only this second write fails if the first was cut short.
                sys.stdout.write("\n")
        sys.stdout.flush()
        # The user's ACL may allow the scan but deny keys_of().
        with suppress(Error):
            for key in db.keys_of(
                None, coding.read_bound(prefix), low, high, 0 if limit == 0 else 1
            ):
                click.echo(
                    f"Note: scan leaves out hashes, lists, sets and streams, such as {shown(key)}; "
                    "`marram dump` prints them too",
                    err=True,
                )
