"""The handles that the contract runs on, and what each of their back ends lacks.

A test that needs a feature is marked `@needs(feature)`. Where that is lacking, the test has to end
with the error that LACKS names. The table in docs/handles.md is written from LACKS by `make pages`.
"""

from __future__ import annotations

from typing import Any, NamedTuple

import pytest

from marram import CrossSlot, Error, InvalidArgument, Unsupported

DIRECTORY, SHARED, SERVER = "directory", "shared directory", "server"
ONE_SHARD, SHARDS, ETCD, POSTGRES = "one shard", "several shards", "etcd", "PostgreSQL"

BACK_ENDS = {
    DIRECTORY: ["DB", "DB-lsm", "AsyncDB"],
    SHARED: ["SharedDB", "VisitedSharedDB", "AsyncSharedDB", "AsyncVisitedSharedDB"],
    SERVER: ["RemoteDB", "AsyncRemoteDB"],
    ONE_SHARD: ["GroupDB"],
    SHARDS: ["GroupsDB", "AsyncGroupsDB"],
    ETCD: ["EtcdDB", "AsyncEtcdDB", "DictDB"],  # the smallest driver lacks what etcd lacks
    POSTGRES: ["PostgresDB", "AsyncPostgresDB", "PooledPostgresDB"],
}
"""For each back end, its faces (tests/api/client/faces.py)."""

BACK_END_OF = {face: name for name, faces in BACK_ENDS.items() for face in faces}


class Lack(NamedTuple):
    """A feature in the words of the docs, and the error of each back end that lacks it."""

    feature: str
    errors: dict[str, type[Error]]


_FOREIGN = {ETCD: Unsupported, POSTGRES: Unsupported}
LACKS = {
    "any keys": Lack("a batch, snapshot or transaction with any keys", {SHARDS: CrossSlot}),
    "exclusive": Lack("`transaction(exclusive=True)`", {SHARDS: Unsupported, **_FOREIGN}),
    "collections": Lack("`hash()`, `list()`, `set()`, `sorted_set()`", _FOREIGN),
    "keyspaces": Lack("`keyspace()`", {SHARDS: Unsupported, **_FOREIGN}),
    "acks": Lack("`acks`", {DIRECTORY: InvalidArgument, **_FOREIGN}),
    "upkeep": Lack("`checkpoint()`, `compact()`", _FOREIGN),
    "files": Lack("`backup()`, `verify()`", {SHARDS: CrossSlot, **_FOREIGN}),
    "stats": Lack("`stats()`", {SHARDS: CrossSlot}),
}

needs = pytest.mark.needs


def table() -> str:
    """LACKS as Markdown."""
    rows = [["feature", *BACK_ENDS], ["---"] * (1 + len(BACK_ENDS))]
    for feature, errors in LACKS.values():
        cells = [f"`{errors[name].__name__}`" if name in errors else "yes" for name in BACK_ENDS]
        rows.append([feature, *cells])
    return "\n".join(f"| {' | '.join(row)} |" for row in rows)


def begin(transaction: Any, face: str, tag: bytes) -> None:
    """Make sure that a transaction has begun: with several shards, by a read in a tag's shard."""
    if BACK_END_OF[face] == SHARDS:
        transaction.get(b"{%s}unused" % tag)
