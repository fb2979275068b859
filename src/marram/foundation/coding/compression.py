"""Compressing blocks: which ways there are, and inflating what nobody vouches for.

Owns the numbers of the ways, which are in files, and the bounds of inflating: nothing inflates to
more than its header says, nor than its way could have made of its bytes.

zstd is Python 3.14's own, or the package backports.zstd, looked for only where a writer asks for it
or a block needs it.

Threading: pure functions.
"""

from __future__ import annotations

import importlib
import zlib
from collections.abc import Callable
from functools import cache, partial
from typing import Any, NamedTuple

from marram.errors import LaterFormat, UnsupportedFormat

# Compressions. Never reuse a number.
NONE = 0
_ZLIB = 1
_ZSTD = 2

COMPRESSION_LEVELS = {"none": range(1, 10), "zlib": range(1, 10), "zstd": range(1, 20)}
"""What a writer can be told, and the levels each has; "none" passes over its level.

Higher levels of zstd have windows of more than 8 MiB, which readers refuse.
"""

# One byte of deflate makes at most 1032 bytes (a 258-byte match in two bits); a block of zstd takes
# four bytes at least, and makes 128 KiB at most.
_DEFLATE_RATIO = 1032
_ZSTD_RATIO = 32 * 1024
# What RFC 8878 asks every reader to grant, and what no level above goes beyond.
_ZSTD_WINDOW_LOG = 23
_ZSTD_MAGIC = b"\x28\xb5\x2f\xfd"
_ZSTD_MODULES = ("compression.zstd", "backports.zstd")


class Compressor(NamedTuple):
    """How a writer compresses: the kind, by its number, and what does it. One thread's."""

    kind: int
    compress: Callable[[bytes], bytes]


def compressor(name: str, level: int) -> Compressor | None:
    """What compresses as COMPRESSION_LEVELS has it; None for "none".

    Raises UnsupportedFormat: there is no zstd here.
    """
    if name == "zlib":
        return Compressor(_ZLIB, partial(zlib.compress, level=level))
    if name == "zstd":
        # One for all blocks: twice as fast as one each (level 3, 32 KiB), and the same bytes.
        packer = load_zstd().ZstdCompressor(level)
        return Compressor(_ZSTD, partial(packer.compress, mode=packer.FLUSH_FRAME))
    return None


@cache
def load_zstd() -> Any:
    """The module that has zstd, with the names of Python 3.14's compression.zstd.

    Raises UnsupportedFormat: there is none, and what to install.
    Cached, for an import that fails takes longer than a block.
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
    """What was compressed in this way, which must come to exactly raw_size bytes.

    Raises ValueError: it does not; UnsupportedFormat: an unknown kind, or zstd where there is none.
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
        # One byte more than wanted: zlib then runs into the end of the stream, and checks it.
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
    if body[:4] != _ZSTD_MAGIC:  # or it might be a frame that is there to be skipped
        raise ValueError("a block does not inflate: it is no frame of zstd")
    zstd = load_zstd()
    try:
        # The frame says itself what it makes: asked before anything is made of it.
        if zstd.get_frame_info(body).decompressed_size != raw_size:
            raise ValueError(f"a block does not inflate to {raw_size} bytes, by its frame")
        limit = {zstd.DecompressionParameter.window_log_max: _ZSTD_WINDOW_LOG}
        inflater = zstd.ZstdDecompressor(options=limit)
        # A frame can lie: one byte more than wanted, as above, and never all that it makes.
        raw: bytes = inflater.decompress(body, raw_size + 1)
    except zstd.ZstdError as error:
        raise ValueError(f"a block does not inflate: {error}") from error
    if len(raw) != raw_size or not inflater.eof or inflater.unused_data:
        raise ValueError(f"a block does not inflate to {raw_size} bytes exactly")
    return raw
