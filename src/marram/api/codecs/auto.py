"""The codec "auto": JSON if the value comes back exactly; otherwise MARK, and then "plain".

So it reads all that "json" has stored, and other tools can read most of its values. MARK occurs
nowhere in UTF-8, so a reader of JSON or of text refuses a marked value, and never misreads it.

Not here: the format "plain" (plain.py).
Threading: pure functions.
"""

from __future__ import annotations

import json
from typing import Any, Final

from marram.api.codecs.plain import NotPlain, PlainCodec, format_for
from marram.foundation.native.json_text import loads_many

MARK: Final = b"\xc1"

_PLAIN: Final = PlainCodec()
_SCALARS: Final = frozenset((bool, float, int, str, type(None)))
_NAMES: Final = frozenset((str,))
_dumps: Final = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"), allow_nan=False).encode


def encode(value: object) -> bytes:
    r"""Return the bytes of a value. Raises NotPlain, whose message names a format that takes it.

    >>> encode({"a": [1, 2]}), encode((1, 2))
    (b'{"a":[1,2]}', b'\xc1\x89\x02\x01\x02')
    """
    try:
        data = _dumps(value).encode()
        if _has_only_json_types(value):
            return data
    except (TypeError, ValueError):  # such as a set, NaN, or half a surrogate pair
        pass
    try:
        return MARK + _PLAIN.encode(value)
    except NotPlain as error:
        raise NotPlain(
            f'the format "auto" cannot store this value: {error.cause}. Pass '
            f"value={format_for(value)}, with a new name or version if values are already stored",
            error.kind,
        ) from None


def decode(data: bytes) -> Any:
    """Return the value in these bytes. Raises ValueError."""
    return _PLAIN.decode(data[1:]) if data[:1] == MARK else json.loads(data)


def decode_many(column: list[bytes]) -> list[Any]:
    """Return the values in one or more rows. Raises ValueError."""
    return loads_many(column) if max(column) < MARK else list(map(decode, column))


def _has_only_json_types(value: object) -> bool:
    """Return whether the json module converts no part of a value. It must not contain itself."""
    parts = [value]
    for part in parts:
        if type(part) in _SCALARS:
            continue
        if type(part) is list:
            parts += part
        elif type(part) is dict and _NAMES.issuperset(map(type, part)):
            parts += part.values()
        else:
            return False
    return True
