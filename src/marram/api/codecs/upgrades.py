"""The codec of a view with upgrade=, which converts stored data before the view's type checks it.

Stored values carry no version, so the function gets every value, old or new, and tells them apart
by their fields. Reading changes nothing in the store. edit() and update() store the converted
value, together with the unknown fields that the function has left in it.

* Each write is read back through the function, and is refused if that changes the value. A function
  that converts a value twice would otherwise damage it at each edit().
* No read fails for an unknown field, even if the class forbids those (forbidden.py).

Not here: how unknown fields are carried through an edit (unknown.py).
Threading: any thread, if the program's function allows that.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any

from marram.api.codecs import auto
from marram.api.codecs.arrays import is_array
from marram.api.codecs.declared import with_newest
from marram.api.codecs.differences import are_equal
from marram.api.codecs.forbidden import ignoring_unknown
from marram.api.codecs.values import REFUSALS, Codec, KindCodec, T, value_codec
from marram.errors import InvalidType
from marram.foundation.native.json_text import dumps


@dataclass(frozen=True)
class _UpgradingCodec(KindCodec[T]):
    """A KindCodec whose functions go through `upgrader`."""

    upgrader: _Upgrader = field(kw_only=True)

    def __reduce__(self) -> Any:
        return upgrading, (with_newest(self.kind), self.upgrader.function)

    def _decode_to_edit(self, data: bytes) -> tuple[T, Codec[T]]:
        value, codec = self.upgrader.codec._decode_to_edit(self.upgrader.upgraded(data))
        return value, Codec(partial(self.upgrader.encode, codec), self.decode)


def upgrading(kind: Any, function: Callable[[Any], Any]) -> Codec[Any]:
    """Like value_codec(), for data that passes through `function`. Raises InvalidType."""
    if not callable(function):
        raise InvalidType(f"upgrade must be a function of the stored data, not {function!r:.60}")
    codec = value_codec(kind)
    if not isinstance(codec, KindCodec):
        raise InvalidType(
            "upgrade= cannot see the data that a Codec has stored, but only its objects: declare "
            "a type or a format, or convert the data in the Codec's decode()"
        )
    upgrader = _Upgrader(codec, function)
    encode = partial(upgrader.encode, codec)
    return _UpgradingCodec(
        encode, upgrader.decode, codec.kind, upgrader.decode_many, upgrader=upgrader
    )


class _Upgrader:
    """A program's function, and the codec that reads what it returns."""

    def __init__(self, codec: KindCodec[Any], function: Callable[[Any], Any]) -> None:
        self.function = function
        kind = codec.kind
        if isinstance(kind, str) or kind in (bytes, str, Any) or is_array(kind):
            self.codec = codec
            self._data: Codec[Any] = codec
        else:
            self.codec = replace(codec, decode=ignoring_unknown(kind, codec.decode))
            # "auto" reads JSON, and also the values of a dict that had no declared type so far.
            self._data = Codec(_to_json, auto.decode)

    def upgraded(self, data: bytes) -> bytes:
        """Return what today's class would have stored. Raises one of REFUSALS."""
        stored = self._data.decode(data)
        try:
            returned = self.function(stored)
        except (*REFUSALS, AttributeError) as error:
            raise ValueError(f"its upgrade= has raised {error!r}") from error
        return self._data.encode(stored if returned is None else returned)

    def decode(self, data: bytes) -> Any:
        return self.codec.decode(self.upgraded(data))

    def decode_many(self, column: list[bytes]) -> list[Any]:
        return [self.decode(data) for data in column]

    def encode(self, codec: Codec[Any], value: Any) -> bytes:
        """Encode a value with `codec`. Raises ValueError if the function would change it."""
        data = codec.encode(value)
        try:
            if (upgraded := self.upgraded(data)) == data:
                return data
            written, read = self.codec.decode(data), self.codec.decode(upgraded)
            # A class may have no ==, so compare what is stored of the objects, too.
            if are_equal(written, read) or self.codec.encode(written) == self.codec.encode(read):
                return data
            cause = f"it would be read as {read!r:.60}"
        except REFUSALS as error:
            cause = str(error)
        raise ValueError(
            f"{cause}. upgrade= gets today's data too, and must leave it as it is: convert a field "
            "only if the old one is there, and remove the old one"
        )


def _to_json(data: object) -> bytes:
    try:
        return dumps(data) or json.dumps(data, separators=(",", ":")).encode()
    except TypeError as error:
        raise ValueError(
            f"its upgrade= must return only JSON's types, such as a date's isoformat(): {error}"
        ) from None
