"""Small values for the knobs of marram.foundation.knobs, which are found by reading the source."""

from __future__ import annotations

import functools
import re
from pathlib import Path
from random import Random

SOURCE = Path(__file__).parents[3] / "src" / "marram"

_DECLARATION = re.compile(r'\bknob\(\s*"([\w.]+)",')
_IS_SIZE = re.compile(r"(bytes|size)$")
_SIZES = (100, 300, 1000, 3000)
_COUNTS = (2, 3, 5, 8)

SPECIAL = {
    # Sizes whose names don't say so.
    "coding.checksum.long": _SIZES,
    "http.json_slices.piece": _SIZES,
    "log.tail.read_max": _SIZES,
    "log.writer.prewritten_frame_max": _SIZES,
    "log.writer.stored_max": _SIZES,
    "store.history.noted_every": _SIZES,
    "bucket.uploader.long_log": _SIZES,
    # Multiples of three, for base64.
    "http.json_pieces.piece_bytes": (48, 99, 999),
    # Whole pages of memory.
    "log.writer.grow_min": (4096, 8192),
    "log.writer.grow_max": (16384, 65536),
    "log.writer.prewritten_bytes": (4096, 8192),
    "log.writer.window": (8192, 16384),
    # A file, a sync or a system call for each few bytes would only cost time.
    "bucket.copies.part_bytes": (20_000, 100_000),
    "bucket.uploader.segment_bytes": (5000, 50_000),
    "env.file.sync_bytes": (20_000,),
    "env.layout.copy_size": (3000, 20_000),
    "lsm.compaction.unsent_bytes": (20_000,),
    "lsm.descriptors.open_max": (16, 64),
    "tools.long_log.step_bytes": (20_000, 100_000),
    "client.connection.receive_bytes": (500, 4096),
    # A greeting has to be small: before it, TLS's session tickets would look like a hang-up.
    "client.connection.small_bytes": (500, 3000),
    # Memory is probed once in so many bytes of log, by a write that leaves the fast path.
    "engines.engine.large_bytes": (3000, 20_000),
    # The footer has to be in the first read.
    "sstable.table.tail_bytes": (256, 1000),
}
"""The values of the knobs for which those of any size, or of any count, do not do."""


@functools.cache
def declared() -> list[str]:
    """The names of all knobs."""
    return sorted(name for text in sources() for name in _DECLARATION.findall(text))


def sources() -> list[str]:
    """The modules that declare knobs. A generated one repeats those of its origin."""
    texts = (path.read_text() for path in SOURCE.rglob("*.py"))
    return [text for text in texts if "import knob" in text and not text.startswith("# Generated")]


def small_value(name: str, random: Random) -> int:
    """Draw a value that the data of a short run exceeds."""
    return random.choice(SPECIAL.get(name) or (_SIZES if _IS_SIZE.search(name) else _COUNTS))
