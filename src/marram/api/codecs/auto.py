"""The codec "auto", which stores a value as JSON if JSON preserves it exactly.

Any other value is stored as the byte PLAIN_TAG, followed by its encoding in the format "plain". So
this codec can read everything that "json" has stored, and other tools can read most of its values.
PLAIN_TAG is invalid in UTF-8, so a reader of JSON or of text refuses a tagged value, and never
misreads it.

Not here: the format "plain" (plain.py).
HOT: this module is compiled. Interpreted, the check of a value's types adds a quarter to the time
of writing 100 small dicts.
Threading: pure functions.
"""

from __future__ import annotations

import json
from typing import Any, Final

from marram.api.codecs.advice import option_for
from marram.api.codecs.nesting import is_deeper
from marram.api.codecs.plain import NotPlain, PlainCodec
from marram.api.codecs.plain_classes import can_be_named
from marram.foundation.native.json_text import dumps, loads, loads_many

PLAIN_TAG: Final = b"\xc1"

_PLAIN: Final = PlainCodec()
_SCALARS: Final = frozenset((bool, float, int, str, type(None)))
_dumps: Final = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"), allow_nan=False).encode


def encode(value: object) -> bytes:
    r"""Encode a value. Raises NotPlain, whose message names a format that could store the value.

    >>> encode({"a": [1, 2]}), encode((1, 2))
    (b'{"a":[1,2]}', b'\xc1\x89\x02\x01\x02')
    """
    if (data := dumps(value)) is not None:
        return data
    try:
        data = _dumps(value).encode()
        if _has_only_json_types(value) and not is_deeper(data):
            return data
    except (TypeError, ValueError):
        # JSON cannot represent the value: it may contain a set, NaN, or a lone surrogate.
        pass
    try:
        return PLAIN_TAG + _PLAIN.encode(value)
    except NotPlain as error:
        raise NotPlain(_refusal(value, error), error.kind) from None


def decode(data: bytes) -> Any:
    """Return the value in these bytes. Raises ValueError."""
    return _PLAIN.decode(data[1:]) if data.startswith(PLAIN_TAG) else loads(data)


def decode_many(column: list[bytes]) -> list[Any]:
    """Decode a list of one or more values. Raises ValueError."""
    for data in column:
        if data.startswith(PLAIN_TAG):
            return list(map(decode, column))
    return loads_many(column)


def _has_only_json_types(value: object) -> bool:
    """Return whether all parts of a value have exactly JSON's types. It must have no cycle."""
    parts = [value]
    for part in parts:
        if type(part) is list:
            parts += part
        elif type(part) is dict:
            for name in part:
                if type(name) is not str:
                    return False
            parts += part.values()
        elif type(part) not in _SCALARS:
            return False
    return True


def _refusal(value: object, error: NotPlain) -> str:
    bases = () if can_be_named(error.kind) else error.kind.__mro__[1:]
    base = next((each for each in bases if each in (str, dict, list)), None)
    first = "Pass" if base is None else f"Convert it with {base.__name__}(), or pass"
    return f'the format "auto" cannot store this value: {error.cause}. {first} {option_for(value)}'
