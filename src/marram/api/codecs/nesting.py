"""Refuses a value that is nested so deeply that a reader might run out of stack.

A writer with a shallow stack can encode a value that a reader inside a web framework cannot decode.
So every format has the limit of "plain", which is far below Python's recursion limit.

Threading: pure functions.
"""

from __future__ import annotations

from collections.abc import Callable
from gc import get_referents
from typing import Final

from marram.api.codecs.plain_bytes import MAX_DEPTH

_TOO_DEEP: Final = f"it is nested more than {MAX_DEPTH} deep: flatten it, or give a marram.Codec"
_AS_ARRAYS: Final = bytes.maketrans(b"{}", b"[]")
_NO_STRUCTURE: Final = bytes(range(256)).translate(None, b'[]{}"')
_SHALLOW: Final = 32
"""Up to this depth, decoding a declared type takes so few frames that no trial is needed."""
_SPARE_FRAMES: Final = 200
"""By how many frames a reader's stack may be deeper than the writer's."""


def is_deeper(text: bytes, limit: int = MAX_DEPTH) -> bool:
    r"""Return whether arrays and objects are nested more than `limit` deep in a JSON text.

    >>> is_deeper(b'[{"a":[]},"[[\\"["]', 2), is_deeper(b'[{"a":[]},"[[\\"["]', 3)
    (True, False)
    """
    # HOT: each step is one pass in C. Walking the value would take as long as encoding it.
    if len(text) <= 2 * limit or text.count(b"[") + text.count(b"{") <= limit:
        return False
    if b"\\" in text:
        text = text.replace(b"\\\\", b"").replace(b'\\"', b"")
    quoted = text.translate(_AS_ARRAYS, _NO_STRUCTURE).replace(b'""', b"")
    brackets = b"".join(quoted.split(b'"')[::2])
    # Each round removes the innermost level.
    return all(brackets := brackets.replace(b"[]", b"") for _ in range(limit))


def check_depth(text: bytes) -> None:
    """Raise ValueError if a JSON text is nested too deeply."""
    if is_deeper(text):
        raise ValueError(_TOO_DEEP)


def check_decoded_depth(value: object) -> None:
    """Raise ValueError if a value, which has only built-in containers, is nested too deeply."""
    level = [value]
    for _ in range(MAX_DEPTH):
        if not (level := get_referents(*level)):
            return
    if any(isinstance(part, list | tuple | dict) for part in level):
        raise ValueError(_TOO_DEEP)


def check_stack_to_read(text: bytes, decode: Callable[[bytes], object]) -> None:
    """Raise RecursionError if a decoder that needs several frames for a level has none to spare."""

    def descend(frames: int) -> object:
        return descend(frames - 1) if frames else decode(text)

    if is_deeper(text, _SHALLOW):
        descend(_SPARE_FRAMES)
