"""Helpers for commands on strings: reading one with its deadline, writing one, and the size limit.

Not here: the store's own limits on keys and values. The node checks those, on the keys that a
declaration names and the changes that a handler returns.
Threading: pure functions.
"""

from __future__ import annotations

from typing import Final

from marram.commands.spec import CommandError
from marram.foundation.coding.batch import Change, delete, patch, put
from marram.foundation.coding.entry import TYPE_STRING, Entry, WrongType
from marram.storage.store.keyspace_reader import KeyspaceReader

MAX_STRING_BYTES: Final = 512 << 20
"""The longest string that a command may build; Redis's default for proto-max-bulk-len."""

TOO_LONG: Final = "ERR string exceeds maximum allowed size (proto-max-bulk-len)"


def string_entry(reader: KeyspaceReader, key: bytes) -> Entry | None:
    """The string at `key` with its deadline, or None. Raises WrongType."""
    entry = reader.entry(key)
    if entry is not None and entry[2] != TYPE_STRING:
        raise WrongType
    return entry


def check_size(size_bytes: int) -> None:
    """Raise CommandError if a string of this size is too long. Call it before building one."""
    if size_bytes > MAX_STRING_BYTES:
        raise CommandError(TOO_LONG)


def write(reader: KeyspaceReader, key: bytes, value: bytes, deadline_ms: int) -> list[Change]:
    """Return the changes that store a string, or delete the key if the deadline has passed.

    So the log never gets a value that no reader could see.
    """
    if 0 < deadline_ms <= reader.now_ms:
        return [delete(reader.keyspace, key)]
    return [put(reader.keyspace, key, value, deadline_ms)]


def overwrite(
    reader: KeyspaceReader, key: bytes, entry: Entry | None, offset: int, data: bytes
) -> list[Change]:
    """Return the changes that write `data` into a string at `offset`; a gap is filled with zeros.

    entry: the key's current entry. Empty data still grows the string to `offset`. Only the data is
    logged, however long the string is.
    """
    keyspace = reader.keyspace
    if entry is None:
        # PUT first: a PATCH alone would apply to the old value of a key that has expired.
        if offset == 0:
            return [put(keyspace, key, data)]
        return [put(keyspace, key, b""), patch(keyspace, key, offset, data)]
    return [patch(keyspace, key, offset, data)]
