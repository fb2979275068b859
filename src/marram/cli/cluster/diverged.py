"""The command diverged: list, show or replay the writes that a former leader rolled back.

Owns its arguments and output. Not here: writing the files (storage/store/replica/diverged.py).

Threading: the main thread.
"""

from __future__ import annotations

import os
import re
from collections import defaultdict
from collections.abc import Iterator
from contextlib import closing

import click

from marram.cli.imports.skipped import SkippedKeys, skipped_text
from marram.cli.options import (
    UserPath,
    json_option,
    make_location,
    print_json,
    write_bytes,
)
from marram.cli.sink import Batches, ServerSink
from marram.errors import NotAStore
from marram.foundation.coding.batch import (
    DELETE,
    DELETE_RANGE,
    EDIT,
    EXPIRE,
    OWN_KEYSPACE,
    PATCH,
    PUT,
    SWAP,
    Change,
    delete,
)
from marram.foundation.env import Env, posix_env

_ALL_KEYS = re.compile(r"diverged-\d+-0-\d+\.log\Z")
_SHOWN_BYTES = 60
# Clients change these rows of the internal keyspace. The server writes the other rows by itself.
_SETTINGS = (b"users", b"functions")
_CHANGED_SETTINGS = "changed settings"
_KINDS = {
    PUT: "put",
    DELETE: "delete",
    EXPIRE: "expire",
    PATCH: "patch",
    DELETE_RANGE: "delete_range",
    SWAP: "swap",
    EDIT: "edit",
}

_KeyId = tuple[int, bytes]  # keyspace, key


@click.command()
@click.argument("directory", metavar="DIR", type=UserPath())
@click.argument("name", required=False, metavar="[FILE]")
@click.option(
    "--replay",
    "address",
    metavar="HOST:PORT",
    help="Write FILE's changes to this server, overwriting its values.",
)
@click.option("--missing", is_flag=True, help="With --replay: only keys that don't exist there.")
@json_option
def diverged(
    directory: str, name: str | None, address: str | None, missing: bool, as_json: bool
) -> None:
    """List, show or replay writes that were rolled back.

    A leader that was cut off may have writes that no other node acknowledged, and that the new
    leader lacks. When it rejoins, it rolls them back and saves them as diverged-EPOCH-FROM-TO.log
    in its directory DIR. Delete the file when you no longer need it. If the node has logged that
    the writes "may or may not be" in the leader's history, read the file before you replay it.

    --replay writes the keys whose whole value, or whose deletion, is in FILE. A change to part of a
    value, such as HSET or APPEND, or to a range of keys, users or functions, cannot be replayed:
    the command names those, and fails after it has written the others. It leaves out what has
    expired. But it cannot tell an eviction from a deletion, so use --missing for a cache.
    """
    if name is None:
        _list(directory, as_json)
        return
    batches = _batches(posix_env(), os.path.join(directory, os.path.basename(name)))
    if address is not None:
        if not missing and _ALL_KEYS.search(name):
            raise click.UsageError(
                f"{name} has all keys of its server, so a replay would undo every later write to "
                "them. Add --missing, which writes only the keys that don't exist"
            )
        whole, skipped = _outcome(batches)
        _report(_replay(whole, address, missing=missing), skipped, as_json)
        return
    for sequence, changes in batches:
        for change in changes:
            if as_json:
                print_json({"sequence": sequence, **_fields(change)})
            else:
                write_bytes(f"{sequence}  ".encode() + _line(change) + b"\n")


def _list(directory: str, as_json: bool) -> None:
    from marram.foundation.env.layout import is_diverged

    try:
        names = sorted(filter(is_diverged, os.listdir(directory)))
    except FileNotFoundError:
        raise NotAStore(f"{directory} does not exist") from None
    found = []
    for name in names:
        epoch, first, last = (int(part) for part in name.removesuffix(".log").split("-")[1:])
        found.append({"file": name, "epoch": epoch, "first": first, "last": last})
    if as_json:
        print_json(found)
    elif not found:
        click.echo("No writes were rolled back")
    for each in [] if as_json else found:
        what = f"batches {each['first']} to" if each["first"] else "all keys as of batch"
        click.echo(f"{each['file']}: {what} {each['last']}")


def _batches(env: Env, path: str) -> Iterator[tuple[int, list[Change]]]:
    """Yield (sequence, changes) for each batch in a file. Raises Corruption, OSError."""
    from marram.storage.log.decoder import LogDecoder, read_header
    from marram.storage.store.earlier.upgrade import EarlierFiles

    with closing(EarlierFiles(env, os.path.dirname(path)).open(path)) as file:
        header = read_header(file)
        if header is None:
            raise NotAStore(f"{path} holds nothing")
        for logged in LogDecoder(file, header):
            yield logged.sequence, logged.changes


def _outcome(
    batches: Iterator[tuple[int, list[Change]]],
) -> tuple[dict[_KeyId, Change], dict[str, SkippedKeys]]:
    """Return a PUT or DELETE for each key whose final state is known, and the skipped changes.

    The server's own records and the deletions by expiry are left out without a report, because no
    client has asked for them.
    """
    # None means that the key's final state depends on a value that the file lacks.
    known: dict[_KeyId, Change | None] = {}
    skipped: dict[str, SkippedKeys] = defaultdict(SkippedKeys)
    for change in (change for _, changes in batches for change in changes):
        kind, keyspace, key, stop, number, has_expired = change
        before = known.get((keyspace, key))
        if keyspace == OWN_KEYSPACE and key in _SETTINGS:
            if (0, key) not in skipped[_CHANGED_SETTINGS].examples:
                skipped[_CHANGED_SETTINGS].add(0, key)
            continue
        if keyspace == OWN_KEYSPACE or (kind == DELETE and has_expired):
            continue
        if kind in (PUT, DELETE):
            known[keyspace, key] = change
        elif kind == EXPIRE and before is not None:
            known[keyspace, key] = (*before[:4], number, before[5])
        elif kind == DELETE_RANGE:
            skipped["deleted ranges"].add(keyspace, key)
            for space, each in known:
                if space == keyspace and key <= each and (stop is None or each < stop):
                    known[space, each] = delete(space, each)
        elif kind == SWAP:
            skipped["swapped keyspaces"].add(keyspace, b"%d and %d" % (keyspace, number))
            known |= dict.fromkeys(key_id for key_id in known if key_id[0] in (keyspace, number))
        else:
            known[keyspace, key] = None
    for key_id in (key_id for key_id, change in known.items() if change is None):
        skipped["keys changed in part"].add(*key_id)
    return {key_id: change for key_id, change in known.items() if change}, skipped


def _report(written: int, skipped: dict[str, SkippedKeys], as_json: bool) -> None:
    """Print the result of a replay. Raises click.ClickException if something was skipped."""
    if as_json:
        left = {"left": {reason: each.figures() for reason, each in skipped.items()}}
        print_json({"ok": not skipped, "written": written, **(left if skipped else {})})
    else:
        text = f"{written} keys were written"
        click.echo(text if skipped else f"OK ({text})")
    if skipped:
        advice = "run it without --replay to list them"
        if _CHANGED_SETTINGS in skipped:
            advice += ". Check ACL LIST and FUNCTION LIST at the server, and repeat lost changes"
        raise click.ClickException(f"not replayed: {skipped_text(skipped.items())}; {advice}")


def _replay(left: dict[_KeyId, Change], address: str, *, missing: bool) -> int:
    """Apply each key's PUT or DELETE to a server; return the number of keys."""
    count = 0
    with make_location(None, address).connect() as db:
        sink = ServerSink(db)
        now_ms = sink.now_ms()
        for keyspace in sorted({change[1] for change in left.values()}):
            keys = [key for space, key in left if space == keyspace]
            wanted = set(sink.missing(keyspace, keys) if missing else keys)
            count += len(wanted)
            batches_of_rows = Batches(sink)
            for key in wanted:
                kind, _, _, value, deadline_ms, type_ = left[keyspace, key]
                if kind == DELETE:
                    db.keyspace(keyspace).delete(key)
                elif not 0 < deadline_ms <= now_ms:
                    batches_of_rows.add((keyspace, key, value or b"", deadline_ms, type_))
            batches_of_rows.write()
    return count


def _fields(change: Change) -> dict[str, object]:
    kind, keyspace, key, value, number, _ = change
    found: dict[str, object] = {"kind": _KINDS[kind], "key": key.decode("utf-8", "replace")}
    if kind == PUT:
        found["value"] = (value or b"").decode("utf-8", "replace")
    if keyspace:
        found["keyspace"] = keyspace
    if number:
        found["number"] = number
    return found


def _line(change: Change) -> bytes:
    kind, _, key, value, _, _ = change
    value = value or b""
    shown = b" " + value[:_SHOWN_BYTES] if kind == PUT else b""
    rest = b" ..." if len(value) > _SHOWN_BYTES else b""
    text = f"{_KINDS[kind]} ".encode() + key + shown + rest
    return text.decode("utf-8", "backslashreplace").encode("unicode_escape")
