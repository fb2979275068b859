"""Compressing blocks with zlib or zstd, and inflating untrusted ones safely.

The number of each codec is defined here and stored in files. A block never inflates to more than
its header says, nor to more than its codec could produce from that many bytes.

zstd comes from Python 3.14 or from the package backports.zstd. It is imported only when a writer
asks for it or a block needs it.

Threading: pure functions.
"""

from __future__ import annotations

import importlib
import zlib
from collections.abc import Callable
from functools import cache, partial
from typing import Any, NamedTuple

from marram.errors import LaterFormat, UnsupportedFormat

# The codec numbers, which are stored in files. Never reuse a number.
NONE = 0
_ZLIB = 1
_ZSTD = 2

COMPRESSION_LEVELS = {"none": range(1, 10), "zlib": range(1, 10), "zstd": range(1, 20)}
"""The codecs that a writer accepts, with the levels of each. "none" ignores its level.

Higher levels of zstd have windows of more than 8 MiB, which readers refuse.
"""

# One byte of deflate makes at most 1032 bytes (a 258-byte match in two bits); a block of zstd takes
# four bytes at least, and makes 128 KiB at most.
_DEFLATE_RATIO = 1032
_ZSTD_RATIO = 32 * 1024
# The window that RFC 8878 recommends every decoder to support. No level listed above exceeds it.
_ZSTD_WINDOW_LOG = 23
_ZSTD_MAGIC = b"\x28\xb5\x2f\xfd"
_ZSTD_MODULES = ("compression.zstd", "backports.zstd")


class Compressor(NamedTuple):
    """A codec's number and its compress function. It belongs to one thread."""

    kind: int
    compress: Callable[[bytes], bytes]


def compressor(name: str, level: int) -> Compressor | None:
    """The Compressor for a name and level in COMPRESSION_LEVELS; None for "none".

    Raises UnsupportedFormat if zstd is asked for and not installed.
    """
    if name == "zlib":
        return Compressor(_ZLIB, partial(zlib.compress, level=level))
    if name == "zstd":
        # Reuse one compressor for all blocks. The output is the same, and it is twice as fast as a
        # new compressor for each block (level 3, 32 KiB).
        packer = load_zstd().ZstdCompressor(level)
        return Compressor(_ZSTD, partial(packer.compress, mode=packer.FLUSH_FRAME))
    return None


@cache
def load_zstd() -> Any:
    """The zstd module, which has the interface of Python 3.14's compression.zstd.

    Raises UnsupportedFormat, saying what to install, if there is none.
    Cached, because a failed import takes longer than inflating a block.
    """
    for name in _ZSTD_MODULES:
        try:
            return importlib.import_module(name)
        except ImportError:
            continue
    raise UnsupportedFormat(
        "zstd needs Python 3.14 or the package backports.zstd: pip install 'marram[zstd]'"
    )


def inflate(kind: int, body: memoryview, raw_size: int) -> bytes:
    """Decompress `body` with codec `kind`. The result must have exactly raw_size bytes.

    Raises ValueError if it does not; UnsupportedFormat for an unknown kind, or if zstd is missing.
    """
    if kind == _ZLIB:
        return _inflate(body, raw_size)
    if kind == _ZSTD:
        return _inflate_zstd(body, raw_size)
    raise LaterFormat(f"a block of compression kind {kind}")


def _inflate(body: memoryview, raw_size: int) -> bytes:
    """`body` inflated, which must give exactly raw_size bytes."""
    if raw_size > len(body) * _DEFLATE_RATIO:
        raise ValueError(f"{len(body)} bytes cannot inflate to {raw_size}")
    inflater = zlib.decompressobj()
    try:
        # Allow one extra byte, so that zlib reaches the end of the stream and verifies it.
        raw = inflater.decompress(body, raw_size + 1)
    except zlib.error as error:
        raise ValueError(f"a block does not inflate: {error}") from error
    if len(raw) != raw_size or not inflater.eof or inflater.unused_data:
        raise ValueError(f"a block does not inflate to {raw_size} bytes exactly")
    return raw


def _inflate_zstd(body: memoryview, raw_size: int) -> bytes:
    """`body`, one frame of zstd, inflated, which must give exactly raw_size bytes."""
    if raw_size > len(body) * _ZSTD_RATIO:
        raise ValueError(f"{len(body)} bytes cannot inflate to {raw_size}")
    if body[:4] != _ZSTD_MAGIC:  # this also refuses a skippable frame
        raise ValueError("a block does not inflate: it is not a zstd frame")
    zstd = load_zstd()
    try:
        # The frame states its own size: check that before inflating anything.
        if zstd.get_frame_info(body).decompressed_size != raw_size:
            raise ValueError(f"a block does not inflate to {raw_size} bytes, by its frame")
        limit = {zstd.DecompressionParameter.window_log_max: _ZSTD_WINDOW_LOG}
        inflater = zstd.ZstdDecompressor(options=limit)
        # The frame may lie, so limit the output to one byte more than expected, as for zlib.
        raw: bytes = inflater.decompress(body, raw_size + 1)
    except zstd.ZstdError as error:
        raise ValueError(f"a block does not inflate: {error}") from error
    if len(raw) != raw_size or not inflater.eof or inflater.unused_data:
        raise ValueError(f"a block does not inflate to {raw_size} bytes exactly")
    return raw
