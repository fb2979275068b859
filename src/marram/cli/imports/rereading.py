"""Input that is read twice: first to check it, and then to write its data.

A pipe can be read only once, so it is copied to a temporary file in TMPDIR. That file has no name,
and is deleted however the process ends.

Not here: what is checked (rdb.py, cli/load.py).
Threading: the main thread.
"""

from __future__ import annotations

import io
import os
import stat
import tempfile
from collections.abc import Iterable
from contextlib import ExitStack
from typing import BinaryIO

from marram.storage.interchange.text_stream import PIECE_BYTES


def can_reread(source: BinaryIO) -> bool:
    """Whether a stream can go back to an earlier offset."""
    try:
        # On Windows, a pipe claims to be seekable.
        return stat.S_ISREG(os.fstat(source.fileno()).st_mode)
    except io.UnsupportedOperation:
        return source.seekable()


def temporary_copy(pieces: Iterable[bytes], stack: ExitStack) -> BinaryIO:
    """Return a file with these bytes, at its beginning. It lasts as long as `stack`.

    Raises OSError if TMPDIR has no space for it.
    """
    pieces = iter(pieces)
    first, second = next(pieces, b""), next(pieces, b"")
    # Keep a short input in memory, so that it needs no writable TMPDIR.
    if not second and len(first) <= PIECE_BYTES:
        return io.BytesIO(first)
    try:
        copy = stack.enter_context(tempfile.TemporaryFile())  # noqa: SIM115 - `stack` closes it
        copy.write(first + second)
        copy.writelines(pieces)
        copy.seek(0)
    except OSError as error:
        raise OSError(
            f"the input must be read twice, but cannot be copied to TMPDIR ({error}): name a file "
            "in place of the pipe, or set TMPDIR to a disk with free space"
        ) from error
    return copy
