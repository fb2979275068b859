"""The versions of a shard's users, or of its function libraries.

Each definition that a cluster has changed has a row with its version, also after its deletion. That
row is written in the same batch as the definition. Of two versions, the higher one wins.

* A version's number is the time of the change, or else one more than the number before. So a change
  outranks all that its shard has seen, and of two changes in a partition the later one wins.
* A definition that a single server or 0.10.0 has stored has the number 0. It outranks nothing, so
  shards that differ in it stay as they are until it is changed.
* A leader of 0.10.0 changes a definition without its version. That shows in the digest, and the
  change then outranks only the version that it has replaced.

Not here: the definitions (node/features/definitions.py); passing them on (exchange.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from hashlib import sha256
from typing import Final, NamedTuple

from marram.foundation.coding.batch import OWN_KEYSPACE, Change, delete, put
from marram.server.node.features.definitions import Definitions
from marram.server.replication.shard_copy import read_row
from marram.storage.store.room.freeing import FREES_ROOM
from marram.storage.store.store import Store

# This sorts after every hex digit, so a deletion wins against a change with the same number.
_DELETED: Final = "x"
_ALL_ROWS: Final = 1 << 30


class Version(NamedTuple):
    """The version of a definition. digest: that of its text."""

    number: int = 0
    digest: str = _DELETED

    def outranks(self, other: Version) -> bool:
        """Whether this version must replace the other one."""
        return self.number > 0 and self > other


def digest_of(text: bytes) -> str:
    """Return the digest that a version has for this text."""
    return sha256(text).hexdigest()[:32] if text else _DELETED


class Versions:
    """The versions of one kind of definitions, for one leadership."""

    def __init__(self, store: Store, kind: bytes, definitions: Definitions) -> None:
        self._store = store
        self._definitions = definitions
        self._prefix = b"versions/%s/" % kind
        # A cluster of one shard never needs all versions, so they are read at their first use.
        self._all: dict[bytes, Version] | None = None
        self._sum = 0

    def of(self, name: bytes) -> Version:
        """Return a definition's version, as the store has it."""
        digest = digest_of(self._definitions.text_of(name))
        row = read_row(self._store, self._key(name))
        if row is None:
            return Version(0, digest)
        number, stored, _ = row.split(b" ", 2)
        if digest == stored.decode() or self._definitions.is_rewritten(name):
            return Version(int(number), stored.decode())
        return Version(int(number) + 1, digest)

    def next_of(self, name: bytes, text: bytes) -> Version:
        """Return the version for a change that is made now."""
        return Version(max(self._store.clock.wall_ms(), self.of(name).number + 1), digest_of(text))

    def all(self) -> dict[bytes, Version]:
        """Return all versions whose number is not 0, by name. The caller must not change them."""
        if self._all is None:
            space = self._store.engine.spaces[OWN_KEYSPACE]
            keys = space.keys(self._prefix, self._prefix + b"\xff", _ALL_ROWS, False)
            names = [(read_row(self._store, key) or b"").split(b" ", 2)[2] for key in keys]
            self._all = {name: self.of(name) for name in names}
            self._sum = sum(_term(*each) for each in self._all.items())
        return self._all

    def summary(self) -> str:
        """Return a digest of all(), which is equal at two shards that have the same versions."""
        self.all()
        return f"{self._sum:x}"

    def rows_for(self, versions: Mapping[bytes, Version]) -> list[Change]:
        """Return the changes that store these versions. Call written() after them."""
        rows = [
            put(OWN_KEYSPACE, self._key(name), b"%d %s %s" % (number, digest.encode(), name))
            for name, (number, digest) in versions.items()
        ]
        # A full store must accept a deletion, although its version takes room.
        deletes = any(version.digest == _DELETED for version in versions.values())
        return [*rows, delete(*FREES_ROOM)] if deletes else rows

    def written(self, names: Iterable[bytes]) -> None:
        """These definitions have been stored with new versions."""
        if self._all is None or not self._definitions.are_current:
            self._all = None
            return
        for name in names:
            if name in self._all:
                self._sum -= _term(name, self._all[name])
            self._all[name] = self.of(name)
            self._sum += _term(name, self._all[name])

    def _key(self, name: bytes) -> bytes:
        # A name may be longer than any key.
        return self._prefix + sha256(name).hexdigest()[:32].encode()


def _term(name: bytes, version: Version) -> int:
    text = b"%d %s %s" % (version.number, version.digest.encode(), name)
    return int.from_bytes(sha256(text).digest()[:16], "little")
