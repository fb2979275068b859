"""Codecs: how a typed view has its values in bytes. None of them can run code; pickle is not here.

    "bytes" "str"           as they are; text in UTF-8
    "json"                  whatever JSON has; read as json.loads() does: a tuple comes back a list
    "msgpack"               the same and bytes, shorter; by the package msgspec
    a class of pydantic     JSON, checked by pydantic; also list[...] of it and the like
    a class of msgspec      likewise
    any other type          JSON by shapes.py: dataclasses, numbers, lists, dicts, X | None
    Codec(encode, decode)   one's own, by two functions

C1  what a codec reads is of its type, or it raises: a view never shows anything else.

Threading: pure functions; codecs hold no state.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from importlib import import_module
from typing import Any, Final, Generic, TypeVar, get_args

from marram.errors import Error, InvalidType, Unsupported
from marram.foundation.coding.entry import WrongType

T = TypeVar("T")


@dataclass(frozen=True)  # no slots: CPython 3.11 fails on Codec[int](...) of a generic class then
class Codec(Generic[T]):
    """Two functions: to bytes, and back. They refuse by ValueError, TypeError, ArithmeticError."""

    encode: Callable[[T], bytes]
    decode: Callable[[bytes], T]


@dataclass(frozen=True)
class KindCodec(Codec[T]):
    """The codec of a name or a type, as which it is pickled."""

    kind: Any

    def __reduce__(self) -> Any:
        return value_codec, (self.kind,)


def encoded(codec: Codec[Any], value: Any, what: str) -> bytes:
    """A value's bytes; what: it is called in the error. Raises InvalidType."""
    try:
        return codec.encode(value)
    except Error:
        raise
    except (ValueError, TypeError, ArithmeticError) as error:
        raise InvalidType(f"the {what} {value!r:.60} is not of this view: {error}") from error


def decoded(codec: Codec[Any], data: bytes, key: object) -> Any:
    """The value of bytes; key: where they are. Raises WrongType (C1)."""
    try:
        return codec.decode(data)
    except (ValueError, TypeError, LookupError, ArithmeticError) as error:
        raise WrongType(f"{key!r} is not of this view: {error}") from error


def to_json(value: Any, errors: str = "strict") -> bytes:
    """JSON without spaces, in UTF-8; errors: as str.encode() has it.

    Raises TypeError, ValueError: NaN has no JSON.
    """
    return _dumps(value).encode(errors=errors)


_PYDANTIC: Final = (2, 11)
_dumps: Final = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"), allow_nan=False).encode


def value_codec(kind: Any) -> Codec[Any]:
    """The codec of a name or a type. Raises InvalidType, Unsupported: a package is missing."""
    if isinstance(kind, Codec):
        return kind
    codec = _made(kind)
    return KindCodec(codec.encode, codec.decode, kind)


def _made(kind: Any) -> Codec[Any]:
    if isinstance(kind, str):
        if kind not in CODECS:
            raise InvalidType(f"{kind!r} is no codec: there are {', '.join(sorted(CODECS))}")
        return CODECS[kind]()
    if kind in (bytes, str):
        return CODECS[kind.__name__]()
    if kind is Any:
        return _json()
    if _names(kind, "__pydantic_core_schema__"):
        pydantic = import_module("pydantic")
        if tuple(map(int, pydantic.VERSION.split(".")[:2])) < _PYDANTIC:
            raise Unsupported(f"pydantic {pydantic.VERSION} cannot read what it wrote by name: "
                              "it has to be 2.11 or newer")  # fmt: skip
        adapter = pydantic.TypeAdapter(kind)
        # By the fields' own names: a model may have other aliases to be read by than to be shown.
        return Codec(
            partial(adapter.dump_json, by_alias=False, round_trip=True, warnings="error"),
            partial(adapter.validate_json, by_alias=True, by_name=True),
        )
    if _names(kind, "__struct_config__"):
        msgspec = import_module("msgspec")
        return Codec(
            lambda value: msgspec.json.encode(msgspec.convert(value, kind)),
            msgspec.json.Decoder(kind).decode,
        )
    from marram.api.recipes.shapes import shape_of

    shape = shape_of(kind)
    return Codec(
        lambda value: to_json(shape.write(value)), lambda data: shape.read(json.loads(data))
    )


def _names(kind: Any, mark: str) -> bool:
    """Whether a type is, or has within it, a class with this attribute."""
    return hasattr(kind, mark) or any(_names(part, mark) for part in get_args(kind))


def _only(kind: type, encode: Callable[[Any], bytes]) -> Callable[[Any], bytes]:
    """An encoder that takes instances of one class."""

    def checked(value: Any) -> bytes:
        if not isinstance(value, kind):
            raise InvalidType(f"the value is of type {type(value).__name__}, not {kind.__name__}")
        return encode(value)

    return checked


def _bytes() -> Codec[bytes]:
    return Codec(_only(bytes, bytes), bytes)


def _str() -> Codec[str]:
    return Codec(_only(str, str.encode), bytes.decode)


def _json() -> Codec[Any]:
    return Codec(to_json, json.loads)


def _msgpack() -> Codec[Any]:
    try:
        msgpack = import_module("msgspec").msgpack
    except ModuleNotFoundError as error:
        raise Unsupported('the codec "msgpack" needs msgspec: pip install msgspec') from error
    return Codec(msgpack.encode, msgpack.decode)


CODECS: Final[dict[str, Callable[[], Codec[Any]]]] = {
    "bytes": _bytes, "str": _str, "json": _json, "msgpack": _msgpack,
}  # fmt: skip
"""By name."""
