"""The command import, and the copy from a running Redis.

The copy walks each database with SCAN, reads the keys of each page, and writes them. In a cluster
it visits one primary after the other.

* A key's value and deadline are read atomically. Redis offers no snapshot, so different keys may be
  from different points in time. SCAN's guarantee applies: a key that exists throughout is copied,
  and one that is created or deleted meanwhile may or may not be.
* A deadline may become earlier by the time that its page takes to read, but never later.
* Every key that SCAN returns is counted; one that it returns twice is counted twice.
* Memory holds at most _PIECE_BYTES of values, and one larger string or one read of collections.
* Keys that were written stay written if the import fails later, and it is safe to run it again.

Not here: the commands sent to Redis (redis_source.py), RDB files (rdb.py), the report
(importer.py).

Threading: the main thread.
"""

from __future__ import annotations

import os
from collections.abc import Generator, Iterator, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass, replace
from functools import cache, partial
from typing import Any, BinaryIO, cast

import click

from marram.api.client.tls import Tls
from marram.cli import progress
from marram.cli.imports.importer import CHANGED, Importer, Tally, fail, report, so_far
from marram.cli.imports.rdb import Selection, checked_items, copy_file
from marram.cli.imports.redis_source import (
    MAX_VALUE_BYTES,
    Owner,
    RedisSource,
    RedisUrl,
    parse_redis_url,
)
from marram.cli.imports.redis_values import READS
from marram.cli.imports.skipped import SkippedKeys
from marram.cli.options import (
    ENGINE_IS_THE_SERVERS,
    KEYSPACES,
    Location,
    UserPath,
    engine_option,
    json_option,
    store_options,
)
from marram.cli.progress import Callback
from marram.cli.sink import Sink, sink_for
from marram.errors import Error, InvalidArgument, ServerError
from marram.foundation.coding.entry import TYPE_STRING
from marram.foundation.env.paths import expand_home
from marram.foundation.knobs import knob
from marram.storage.interchange.dump import Row
from marram.storage.interchange.rdb_file import FROM_A_LOG

_PIECE_BYTES = knob("imports.redis.piece_bytes", 16 << 20)
# A page's strings are read together, up to a size that depends on their number, but at least up to
# this size. Larger ones are read again afterwards.
_SMALL_BYTES = knob("imports.redis.small_bytes", 1 << 10)
_COLLECTIONS = knob("imports.redis.collections", 50)  # collections that are read in one round trip
_ALL = "all"


@dataclass(frozen=True, slots=True)
class _Plan:
    """What to copy. databases: (number in the Redis, keyspace here)."""

    databases: list[tuple[int, int]]
    pattern: bytes | None
    batch: int
    replaces: bool
    total: int  # the expected number of keys; 0 if unknown


def _tls_options(function: Any) -> Any:
    file = UserPath(exists=True, dir_okay=False)
    for name, variable, text in (
        ("--key", "key", "rediss://: the client certificate's private key (PEM)."),
        ("--cert", "cert", "rediss://: a client certificate (PEM)."),
        ("--cacert", "ca", "rediss://: CA certificates to trust (PEM) [the system's]."),
    ):
        function = click.option(name, variable, type=file, metavar="FILE", help=text)(function)
    return click.option(
        "--insecure", is_flag=True, help="rediss://: don't verify the server's certificate."
    )(function)


@click.command("import")
@click.argument("url")
@store_options
@click.option("--db", "database", metavar="N|all", help="Which database [the URL's, or all].")
@click.option(
    "-n",
    "--keyspace",
    "chosen",
    type=click.IntRange(0, KEYSPACES - 1),
    help="The keyspace to copy a single database into [the one with its number].",
)
@click.option("--match", "pattern", metavar="PATTERN", help="Only matching keys, as in 'user:*'.")
@click.option(
    "--replace/--keep-existing",
    "replaces",
    default=True,
    help="What to do with keys that exist already [replace].",
)
@click.option(
    "--skip-other-types",
    is_flag=True,
    help="Skip functions, and the types that marram lacks, without failing.",
)
@click.option(
    "--batch",
    type=click.IntRange(1, 10_000),
    default=1000,
    metavar="N",
    help="Keys per round trip; increase it if the Redis is far away [1000].",
)
@click.option(
    "--ask-redis-password",
    is_flag=True,
    help="Ask for the Redis's password; the URL's or REDISCLI_AUTH is used otherwise.",
)
@_tls_options
@click.option("--no-create", is_flag=True, help="Fail if the directory has no store.")
@engine_option
@json_option
def import_(
    location: Location,
    url: str,
    database: str | None,
    chosen: int | None,
    pattern: str | None,
    replaces: bool,
    skip_other_types: bool,
    batch: int,
    ask_redis_password: bool,
    no_create: bool,
    engine: str | None,
    as_json: bool,
    **tls: Any,
) -> None:
    """Copy keys and their times to live from a running Redis or an RDB file.

    URL is redis://[[user]:password@]host[:port][/database], rediss://... (TLS), or
    unix:///path/of/the/socket?db=N; or the path of an RDB file, or - for standard input. Keys of
    types that marram lacks, such as those of modules, are skipped and reported, and so are
    functions. The command then fails unless --skip-other-types is given.

    Keys can change during the copy, so stop all writes to the Redis before the final import. Import
    into an empty store then, because the keys of an earlier import stay, even if the Redis has
    deleted them since. With --keep-existing it resumes an interrupted import.
    """
    url = expand_home(url)
    if os.path.isdir(url):
        raise click.UsageError(f"{url} is a folder: give an RDB file in it, or {FROM_A_LOG}")
    is_file = "://" not in url and (url == "-" or os.path.isfile(url))
    where = RedisUrl() if is_file else _source_url(url, ask_redis_password)
    if where.database is None and database in (None, _ALL):
        location.check_has_all_keyspaces(", or choose one database with --db")
    chosen = location.chosen_keyspace(chosen)
    number = _database(where, database, chosen)
    if location.directory is None and engine is not None:
        raise click.UsageError(ENGINE_IS_THE_SERVERS)
    if any(tls.values()) and not where.tls:
        raise click.UsageError("--cacert, --cert, --key and --insecure need rediss://")
    tally, glob = Tally(), None if pattern is None else os.fsencode(pattern)
    outcome: dict[str, Any] = {"cluster": False}
    is_part = number is not None or pattern is not None
    finish = partial(report, tally, outcome, skips=skip_other_types, is_part=is_part)
    try:
        with ExitStack() as stack:
            sink = cache(partial(_sink, stack, location, create=not no_create, engine=engine))
            if is_file:
                stream = stack.enter_context(click.open_file(url, "rb"))
                with progress.show("check", size=True) as on_progress:
                    items = checked_items(cast(BinaryIO, stream), stack, on_progress)
                importer = Importer(sink(), tally, replaces=replaces)
                on_progress = stack.enter_context(progress.show("import"))
                selection = Selection(number, chosen, glob)
                outcome["libraries"] = copy_file(items, importer, selection, on_progress)
                finish(as_json=as_json)
                return
            for source, info in stack.enter_context(closing(_sources(where, Tls(**tls), outcome))):
                _check_has_data(source, info)
                source.spare_memory(info)
                databases = _databases(source, info, number, chosen)
                total = 0 if pattern is not None else sum(size for _, _, size in databases)
                plan = _Plan([each[:2] for each in databases], glob, batch, replaces, total)
                if info is None or "marram_version" in info:
                    source.check_lists_all(plan.pattern)
                importer = Importer(sink(), tally, replaces=replaces)
                with progress.show("import") as on_progress:
                    _Copy(source, importer, plan, on_progress).run()
                if libraries := source.count_libraries(info):
                    outcome["libraries"] = libraries
    except (Error, OSError) as error:
        fail(error, tally, outcome, as_json)
    except KeyboardInterrupt:
        click.echo(f"interrupted; {so_far(tally)}", err=True)
        raise
    finish(as_json=as_json)


# -- what the options mean -------------------------------------------------------------------------


def _source_url(text: str, ask: bool) -> RedisUrl:
    try:
        url = parse_redis_url(text)
    except InvalidArgument as error:
        raise click.UsageError(str(error)) from None
    if ask:
        password = click.prompt("Redis password", hide_input=True, err=True)
    else:
        password = url.password or os.environ.get("REDISCLI_AUTH", "")
    if url.user and not password:
        raise click.UsageError("the URL has a user, but there is no password")
    return replace(url, password=password)


def _database(url: RedisUrl, given: str | None, keyspace: int | None) -> int | None:
    """The one database to copy, or None for all."""
    if given is None:
        number = url.database
    elif given != _ALL and not (given.isascii() and given.isdigit() and len(given) < 10):
        raise click.BadParameter("the database must be a number, or all", param_hint="'--db'")
    else:
        number = None if given == _ALL else int(given)
        if url.database not in (None, number):
            raise click.UsageError("the URL and --db name different databases")
    if number is None and keyspace is not None:
        raise click.UsageError("--keyspace is for one database; choose it with --db")
    if number is not None and number >= KEYSPACES and keyspace is None:
        raise click.UsageError(f"{_no_keyspace(number)}; choose one with --keyspace")
    return number


def _no_keyspace(number: int) -> str:
    return f"database {number} has no keyspace of its number: there are 0 .. {KEYSPACES - 1}"


def _databases(
    source: RedisSource, info: dict[str, str] | None, number: int | None, keyspace: int | None
) -> list[tuple[int, int, int]]:
    """Return (database, keyspace, number of keys) for each database to copy."""
    if number is not None:
        size = source.select(number)
        return [(number, number if keyspace is None else keyspace, size or 0)]
    if info is None:
        raise InvalidArgument(
            f"{source.address} does not let this user list its databases (INFO): "
            "choose one with --db"
        )
    found = {
        int(name[2:]): _keys(value)
        for name, value in info.items()
        if name[:2] == "db" and name[2:].isdigit() and value.startswith("keys=")
    }
    for each in sorted(found):
        if each >= KEYSPACES:
            raise InvalidArgument(
                f"{_no_keyspace(each)}; copy it alone with --db {each} --keyspace N"
            )
    # Redis's counts are exact. marram's are estimates, so all its keyspaces are scanned.
    if "marram_version" in info:
        found = dict.fromkeys(range(_count_keyspaces(source, info)), 0) | found
    return [(each, each, size) for each, size in sorted(found.items())]


def _count_keyspaces(source: RedisSource, info: dict[str, str]) -> int:
    """Return a marram server's number of keyspaces: 1 in a cluster that is sharded or runs 0.7."""
    if info.get("cluster_enabled") == "1":
        try:
            source.select(1)
        except ServerError:
            return 1
    return KEYSPACES


def _keys(value: str) -> int:
    digits = value.removeprefix("keys=").partition(",")[0]
    return int(digits) if digits.isdigit() else 0


def _sink(stack: ExitStack, location: Location, *, create: bool, engine: str | None) -> Sink:
    db = location.open(create=create, engine=engine)
    stack.callback(db.close)
    return sink_for(db)


# -- which servers have the keys -------------------------------------------------------------------


def _sources(
    url: RedisUrl, tls: Tls, outcome: dict[str, Any]
) -> Generator[tuple[RedisSource, dict[str, str] | None], None, None]:
    """Yield the URL's server with its INFO, or else each primary of its cluster.

    Raises ServerError if the slots' owners change, because keys may have escaped the copy then.
    """
    with RedisSource(url, tls) as source:
        info = source.info()
        is_cluster = _mode(info) == "cluster"
        owners = source.owners(is_cluster=is_cluster) if is_cluster or info is None else {}
        outcome["cluster"] = bool(owners)
        # Read the first node by this connection: the URL may lead to another node each time, or
        # be the only way to reach this one.
        own_id = source.node_id() if owners else b""
        if not owners or own_id in owners:
            yield source, info
        if owners:
            _check_unmoved(source, owners)
    for id_, owner in owners.items():
        if id_ != own_id:
            with RedisSource(owner.url, tls) as source:
                yield source, source.info()
                _check_unmoved(source, owners)


def _check_unmoved(source: RedisSource, before: dict[bytes, Owner]) -> None:
    now = source.owners(is_cluster=True)
    if any(id_ not in now or now[id_].slots != owner.slots for id_, owner in before.items()):
        raise ServerError("slots have moved to another primary during the import")


def _mode(info: dict[str, str] | None) -> str | None:
    """Return "standalone", "cluster" or "sentinel". Valkey calls the field server_mode."""
    return None if info is None else info.get("redis_mode", info.get("server_mode"))


def _check_has_data(source: RedisSource, info: dict[str, str] | None) -> None:
    """Raise ServerError for a server that would answer with no keys, or with outdated ones."""
    if _mode(info) == "sentinel":
        raise ServerError(f"{source.address} is a Sentinel: give the URL of the primary")
    if info is not None and info.get("loading") == "1":
        raise ServerError(f"{source.address} is still loading its data: wait until it serves")
    if info is not None and info.get("master_link_status") == "down":
        raise ServerError(
            f"{source.address} is a replica that is not connected to its primary, so it may lack "
            "keys: import from the primary, or promote the replica if the primary is lost"
        )


# -- copying ---------------------------------------------------------------------------------------


class _Copy:
    """One run through the databases."""

    def __init__(
        self, source: RedisSource, importer: Importer, plan: _Plan, on_progress: Callback | None
    ) -> None:
        self._source = source
        self._importer = importer
        self._sink = importer.sink
        self._plan = plan
        self._tally = importer.tally
        self._on_progress = on_progress
        self._seen = 0

    def run(self) -> None:
        """Copy all databases of the plan. Raises Error; keys written until then stay."""
        plan = self._plan
        for database, keyspace in plan.databases:
            self._source.select(database)
            cursor = b"0"
            while True:
                cursor, keys = self._source.scan(cursor, plan.pattern, plan.batch)
                self._page(database, keyspace, list(dict.fromkeys(keys)))
                self._seen += len(keys)
                if self._on_progress is not None:
                    # With a pattern, the total is unknown.
                    total = max(self._seen, plan.total) if plan.total else 0
                    self._on_progress(self._seen, total)
                if cursor == b"0":
                    break
        self._importer.finish()

    def _page(self, database: int, keyspace: int, keys: list[bytes]) -> None:
        fitting = [key for key in keys if self._importer.takes_key(database, key)]
        types = self._source.types(fitting)
        names = self._strings(database, fitting, types)
        others = [(key, name) for key, name in zip(fitting, types, strict=True) if name in READS]
        if others:
            self._collections(database, keyspace, others)
        if names and not self._plan.replaces:
            missing = self._sink.missing(keyspace, names)  # existing keys need not be read
            self._tally.kept += len(names) - len(missing)
            names = missing
        if not names:
            return
        limit = max(_SMALL_BYTES, _PIECE_BYTES // len(names))
        large = self._piece(database, keyspace, names, limit)
        for piece in _pieces(large):
            self._piece(database, keyspace, piece, None)

    def _collections(self, database: int, keyspace: int, keys: list[tuple[bytes, str]]) -> None:
        """Copy some collections, each given with its Redis type."""
        if not self._plan.replaces:
            missing = set(self._sink.missing(keyspace, [key for key, _ in keys]))
            self._tally.kept += len(keys) - len(missing)
            keys = [pair for pair in keys if pair[0] in missing]
        rows: list[Row] = []
        size_bytes = 0
        for at in range(0, len(keys), _COLLECTIONS):
            some = self._read_collections(database, keyspace, keys[at : at + _COLLECTIONS])
            rows += some
            size_bytes += sum(len(row[2]) for row in some)
            # Write several reads together, because each write waits for a sync.
            if rows and (size_bytes >= _PIECE_BYTES or at + _COLLECTIONS >= len(keys)):
                self._importer.write(rows)
                rows, size_bytes = [], 0

    def _read_collections(
        self, database: int, keyspace: int, keys: list[tuple[bytes, str]]
    ) -> list[Row]:
        """Read collections in one round trip; return the rows of those that are to be written."""
        importer, longest = self._importer, self._sink.max_collection_bytes
        rows: list[Row] = []
        now_ms = self._sink.now_ms()
        for (key, _), found in zip(keys, self._source.read_collections(keys), strict=True):
            if found is None:
                self._tally.others.setdefault(CHANGED, SkippedKeys()).add(database, key)
            elif found[0] in (-2, 0):
                self._tally.gone += 1
            elif importer.takes_value(database, key, len(found[2]), longest):
                left_ms, type_, value = found
                rows.append((keyspace, key, value, now_ms + left_ms if left_ms > 0 else 0, type_))
        return rows

    def _strings(self, database: int, keys: list[bytes], types: list[str]) -> list[bytes]:
        strings = []
        for key, type_ in zip(keys, types, strict=True):
            if type_ == "string":
                strings.append(key)
            elif type_ == "none":
                self._tally.gone += 1
            elif type_ not in READS:
                self._tally.others.setdefault(type_, SkippedKeys()).add(database, key)
        return strings

    def _piece(
        self, database: int, keyspace: int, keys: Sequence[bytes], limit: int | None
    ) -> list[tuple[bytes, int]]:
        """Copy the strings of at most `limit` bytes; return the larger ones' keys and sizes."""
        importer, tally = self._importer, self._tally
        longest = min(self._sink.max_value_bytes, MAX_VALUE_BYTES)
        rows: list[Row] = []
        larger: list[tuple[bytes, int]] = []
        now_ms = self._sink.now_ms()  # taken before the read, so that no deadline becomes later
        for key, found in zip(keys, self._source.read(keys, limit), strict=True):
            if found is None:
                tally.others.setdefault(CHANGED, SkippedKeys()).add(database, key)
            elif found.left_ms in (-2, 0):
                tally.gone += 1
            elif not importer.takes_value(database, key, found.size_bytes, longest):
                continue
            elif len(found.value) < found.size_bytes:
                larger.append((key, found.size_bytes))
            else:
                deadline_ms = 0 if found.left_ms < 0 else now_ms + found.left_ms
                rows.append((keyspace, key, found.value, deadline_ms, TYPE_STRING))
        if rows:
            importer.write(rows)
        return larger


def _pieces(large: list[tuple[bytes, int]]) -> Iterator[list[bytes]]:
    """Split keys into lists of at most _PIECE_BYTES of values; a larger value is alone in one."""
    piece: list[bytes] = []
    size_bytes = 0
    for key, value_bytes in large:
        if piece and size_bytes + value_bytes > _PIECE_BYTES:
            yield piece
            piece, size_bytes = [], 0
        piece.append(key)
        size_bytes += value_bytes
    if piece:
        yield piece
