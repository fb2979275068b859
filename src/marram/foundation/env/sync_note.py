"""The note at the start of LOCK that says how far an open store's log has been synced.

A log cannot vouch for its own end: if the file loses its last part, the promises in that part are
lost with it. So the store repeats the latest promise outside the log (docs/formats/log.md).

The note is written after the sync that it reports, so it is true whenever it reaches the disk, and
an older note is still true. That is why a commit never has to sync it, and why a failed write does
no harm. Code that shortens a log removes the note first (DirectoryLock.forget_note()).

This module is compiled because no signal handler may run within a commit. Python runs handlers
while it formats a decimal number, so the note is in hexadecimal.

Not here: the rest of LOCK (lock.py), and what follows from the note (storage/store/recovery.py).
Threading: one thread at a time; another may write the rest of LOCK meanwhile.
"""

from __future__ import annotations

import struct
from binascii import hexlify, unhexlify
from typing import Final

from marram.foundation.coding.checksum import crc32
from marram.foundation.env.api import File

# The fields are the log's number, the offset up to which it is synced, and LOCK's own identity.
_FIELDS: Final = struct.Struct(">QQQ")
_CHECKSUM: Final = struct.Struct(">I")
_BEFORE: Final = b'{"synced": "'
_AFTER: Final = b'", '

NOTE_BYTES: Final = len(_BEFORE) + 2 * (_FIELDS.size + _CHECKSUM.size) + len(_AFTER)

SYNC_EVERY: Final = 128
"""One of this many notes is synced, which bounds how old the note is after a power cut."""


class SyncNote:
    """Writes the note to `file`, which is LOCK. Raises OSError if that cannot be examined."""

    def __init__(self, file: File) -> None:
        self._file = file
        self._identity = identity_of(file)
        self._unsynced = 0

    def write(self, log_number: int, end: int) -> None:
        """Record that a log has been synced up to the offset `end`."""
        try:
            self._file.write(_text(log_number, end, self._identity), 0)
            self._unsynced += 1
            if self._unsynced >= SYNC_EVERY:
                self._unsynced = 0
                self._file.sync_data()
        except OSError as error:
            # An error without a number comes from a signal handler, and not from the disk.
            if error.errno is None:
                raise


def parse_note(text: bytes) -> tuple[int, int, int] | None:
    """Return the log's number, the offset and the identity in LOCK's text; None without a note."""
    try:
        number, end, identity = _FIELDS.unpack_from(
            unhexlify(text[len(_BEFORE) : NOTE_BYTES - len(_AFTER)])
        )
    except (ValueError, struct.error):
        return None
    return (number, end, identity) if text.startswith(_text(number, end, identity)) else None


def identity_of(file: File) -> int:
    """Return a file's identity as the note has it. On Windows an identity may have 128 bits."""
    return file.identity() & 0xFFFFFFFFFFFFFFFF


def _text(log_number: int, end: int, identity: int) -> bytes:
    fields = _FIELDS.pack(log_number, end, identity)
    return _BEFORE + hexlify(fields + _CHECKSUM.pack(crc32(fields))) + _AFTER
