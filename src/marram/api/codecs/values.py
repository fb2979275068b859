"""Codecs: how typed views, queues and memoize() convert values to bytes and back.

    "bytes" "str"           unchanged; text in UTF-8
    "auto"                  JSON if the value comes back exactly, and otherwise "plain" (auto.py)
    Any                     JSON if the value comes back equal, and otherwise "auto"
    "json"                  any JSON value; decoded by json.loads(), so a tuple comes back as a list
    "msgpack"               the same plus bytes, and more compact; needs the package msgspec
    "plain", PlainCodec     Python's data, exactly: tuples, sets, dates, arrays and more (plain.py)
    "numpy", NDArray[...]   dtype, shape and the raw elements (arrays.py); needs the package numpy
    a pydantic class        JSON, validated by pydantic; also list[...] of one, and similar types
    a msgspec class         JSON, validated by msgspec
    any other type          JSON through shapes.py: dataclasses, numbers, lists, dicts, X | None
    Codec(encode, decode)   the user's own pair of functions

Encoding refuses a value that would lose data (checks.py).
Decoding returns a value of the codec's type or raises, so a view never returns another type. No
built-in codec can run code from the data, which is why pickle is not offered.

Threading: any thread.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from importlib import import_module
from typing import Any, Final, NamedTuple, TypeVar, get_args

from marram.api.codecs.aliases import unaliased
from marram.api.codecs.arrays import Arrays, is_array
from marram.api.codecs.checks import (
    Changed,
    check_json,
    check_keys,
    check_msgpack,
    check_stored,
)
from marram.api.codecs.codec import Codec as Codec  # noqa: PLC0414 - re-exported
from marram.api.codecs.declared import (
    binding_of,
    classes_named,
    has_fields,
    is_typed_dict,
    newest,
    runs_own_code,
    stored_fields,
    unread_fields,
    with_newest,
)
from marram.api.codecs.differences import are_equal
from marram.api.codecs.nesting import check_depth, check_stack_to_read
from marram.api.codecs.restoring import Library, restoring, unstored_by_pydantic
from marram.api.codecs.unknown import keeping_unknown
from marram.errors import Error, InvalidType, Unsupported
from marram.foundation.coding.entry import WrongType
from marram.foundation.env.installation import pip_command
from marram.foundation.native.json_text import dumps, loads, loads_many
from marram.foundation.native.stack import check_stack

T = TypeVar("T")

REFUSALS: Final = (
    ValueError,
    TypeError,
    LookupError,
    ArithmeticError,
    RecursionError,
    StopIteration,
)
"""The exceptions by which a decoder rejects bytes that are not of its type.

StopIteration is included because it would silently end a scan if it escaped.
"""


@dataclass(frozen=True)
class KindCodec(Codec[T]):
    """The codec for `kind`, which is a format's name or a type. Pickling it stores only `kind`.

    decode_many() decodes one or more values, faster than decode() would. If a value is invalid, the
    call itself raises, and not the iteration over its result. dump() returns a value's JSON without
    any checks; it is None if `kind` has no class with fields.
    """

    kind: Any
    decode_many: Callable[[list[bytes]], Iterable[T]]
    dump: Callable[[T], bytes] | None = None

    def __reduce__(self) -> Any:
        return value_codec, (with_newest(self.kind),)

    def _decode_to_edit(self, data: bytes) -> tuple[T, Codec[T]]:
        value = self.decode(data)
        return value, self if self.dump is None else keeping_unknown(self, self.dump, value, data)


def encoded(codec: Codec[Any], value: Any, what: str) -> bytes:
    """Encode a value. Raises InvalidType, whose message calls the value `what`, such as "job"."""
    try:
        data = codec.encode(value)
    except Error:
        raise
    except RecursionError:
        raise InvalidType(f"the {what} {_too_deep()}") from None
    except (ValueError, TypeError, ArithmeticError, StopIteration) as error:
        # A StopIteration must not escape, because it would silently end the caller's loop.
        raise InvalidType(f"the {what} {value!r:.60} does not fit its format: {error}") from error
    if type(data) is bytes:
        return data
    # Refuse None, which would make compare_and_set() delete the key.
    if data is None:
        raise InvalidType(f"the codec has returned None for the {what}: return bytes")
    # Copy a mutable buffer, because the codec may reuse it.
    return bytes(data) if isinstance(data, bytearray | memoryview) else data


def decoded(codec: Codec[Any], data: bytes, key: object) -> Any:
    """Decode the value that is stored under `key`. Raises WrongType, which names that key."""
    try:
        return codec.decode(data)
    except REFUSALS as error:
        raise _wrong_type(key, error) from error


def decoded_to_edit(codec: Codec[T], data: bytes, key: object) -> tuple[T, Codec[T]]:
    """Like decoded(), but also return a codec that keeps the fields which the classes lack."""
    try:
        return codec._decode_to_edit(data)
    except REFUSALS as error:
        raise _wrong_type(key, error) from error


def _wrong_type(key: object, error: Exception) -> WrongType:
    if isinstance(error, RecursionError):
        return WrongType(f"the value of {key!r} {_too_deep()}")
    return WrongType(f"{key!r} does not fit this view: {error}")


def _too_deep() -> str:
    # If the caller's own recursion has exhausted the stack, raise an error that says so instead.
    check_stack()
    return f"is nested too deeply for Python's recursion limit, {sys.getrecursionlimit()}"


def decoded_many(codec: Codec[T], column: list[bytes]) -> Iterable[T]:
    """Decode one or more values.

    Raises one of REFUSALS. The caller can then use decoded() to find the value that is wrong.
    """
    if isinstance(codec, KindCodec):
        return codec.decode_many(column)
    # With map(), a StopIteration from the codec would silently cut the list short.
    return [codec.decode(data) for data in column]


def to_json(value: Any) -> bytes:
    """Return compact JSON in UTF-8. Raises TypeError, or ValueError, for example for NaN."""
    if (data := dumps(value)) is not None:
        return data
    text = _dumps(value)
    check_json(text)
    check_depth(data := text.encode())
    return data


_PYDANTIC: Final = (2, 11)
_dumps: Final = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"), allow_nan=False).encode


def value_codec(kind: Any) -> Codec[Any]:
    """Return the codec for a name or a type.

    Raises InvalidType if there is none, and Unsupported if a package is missing or too old.
    """
    if isinstance(kind, Codec):
        return kind
    kind = unaliased(kind, keeps_extras=True)
    codec = _Declared(kind)
    if not codec.bindings:
        return codec.present
    dump = codec.present.dump and codec.dump
    return KindCodec(codec.encode, codec.decode, kind, codec.decode_many, dump)


class _Declared:
    """The codec for a declared type. It rebuilds itself when one of its classes is redefined.

    `present` is the current codec. `bindings` records to which object each class's name was bound
    when that codec was built, so that a redefinition can be detected.
    """

    def __init__(self, kind: Any) -> None:
        self._build(kind)

    def encode(self, value: Any) -> bytes:
        try:
            return self._newest().encode(value)
        except (ValueError, TypeError) as error:
            if older := [kind for kind in self._classes if newest(kind) is not kind]:
                raise ValueError(
                    f"{error}. {older[0].__name__} was defined again since this type was "
                    "declared: declare it once more, with the new class"
                ) from error
            if newest(type(value)) is not type(value):
                raise ValueError(
                    f"{error}. The value's class was defined again since the value was made: make "
                    "the value once more"
                ) from error
            raise

    def decode(self, data: bytes) -> Any:
        return self._newest().decode(data)

    def decode_many(self, column: list[bytes]) -> Iterable[Any]:
        return self._newest().decode_many(column)

    def dump(self, value: Any) -> bytes:
        present = self._newest()
        return (present.dump or present.encode)(value)

    def _newest(self) -> KindCodec[Any]:
        for variables, name, value in self.bindings:
            if variables.get(name) is not value:
                self._build(with_newest(self.present.kind))
                break
        return self.present

    def _build(self, kind: Any) -> None:
        classes = [*filter(has_fields, classes_named([kind], are_newest=True))]
        encode, decode, decode_many, dump = _functions_of(kind, classes)
        decode_many = decode_many or (lambda column: list(map(decode, column)))
        self._classes = classes
        has_records = any(is_typed_dict(c) or stored_fields(c) is not None for c in classes)
        self.present = KindCodec(encode, decode, kind, decode_many, dump if has_records else None)
        # Assign `bindings` last, because other threads check it before they use `present`.
        self.bindings = [*map(binding_of, classes)]


class _Functions(NamedTuple):
    """The functions of a KindCodec. `decode_many` is None if it is no faster than decode()."""

    encode: Callable[[Any], bytes]
    decode: Callable[[bytes], Any]
    decode_many: Callable[[list[bytes]], Iterable[Any]] | None = None
    dump: Callable[[Any], bytes] | None = None


def _functions_of(kind: Any, classes: list[type]) -> _Functions:
    """Return the functions of the codec for `kind`. `classes` has its classes that have fields."""
    if isinstance(kind, str):
        if kind not in CODECS:
            raise InvalidType(f"{kind!r} is not a codec; choose from {', '.join(sorted(CODECS))}")
        return CODECS[kind]()
    if kind in (bytes, str):
        return CODECS[kind.__name__]()
    if kind is Any:
        return _any()
    if is_array(kind):
        return _numpy(kind)
    if _has_attribute(kind, "__pydantic_core_schema__"):
        return _pydantic(kind)
    if _has_attribute(kind, "__struct_config__"):
        return _msgspec(kind)
    return _shaped(kind, is_read_back=any(runs_own_code(c) or unread_fields(c) for c in classes))


def _has_attribute(kind: Any, attribute: str) -> bool:
    """Return whether a type, or one of its type arguments, has this attribute."""
    return hasattr(kind, attribute) or any(
        _has_attribute(part, attribute) for part in get_args(kind)
    )


def _only(kind: type, encode: Callable[[Any], bytes]) -> Callable[[Any], bytes]:
    """Wrap an encoder so that it accepts only instances of `kind`."""

    def checked(value: Any) -> bytes:
        if not isinstance(value, kind):
            raise InvalidType(f"the value is of type {type(value).__name__}, not {kind.__name__}")
        return encode(value)

    return checked


def _auto() -> _Functions:
    from marram.api.codecs import auto

    return _Functions(auto.encode, auto.decode, auto.decode_many)


def _any() -> _Functions:
    """Unlike "auto", this stores a defaultdict or a member of a StrEnum, as ordinary JSON."""
    exact = _auto()

    def encode(value: Any) -> bytes:
        if (data := dumps(value)) is not None:
            return data
        with suppress(TypeError, ValueError):
            if are_equal(value, loads(data := to_json(value))):
                return data
        return exact.encode(value)

    return exact._replace(encode=encode)


def _bytes() -> _Functions:
    return _Functions(_only(bytes, bytes), bytes, list)


def _str() -> _Functions:
    return _Functions(_only(str, str.encode), bytes.decode)


def _json() -> _Functions:
    return _Functions(to_json, loads, loads_many)


def _msgpack() -> _Functions:
    try:
        msgpack = import_module("msgspec").msgpack
    except ModuleNotFoundError as error:
        raise Unsupported(f'the codec "msgpack" needs msgspec: {pip_command("msgspec")}') from error

    def encode(value: Any) -> bytes:
        data: bytes = msgpack.encode(value)
        check_msgpack(data, msgpack.encode, msgpack.decode)
        return data

    return _Functions(encode, msgpack.decode)


def _shaped(kind: Any, *, is_read_back: bool) -> _Functions:
    from marram.api.codecs.shapes import NoShape, shape_of

    try:
        shape = shape_of(kind, is_read_back=is_read_back)
    except NoShape as error:
        from marram.api.codecs.advice import format_for_type

        raise InvalidType(f"{error}: pass value={format_for_type(kind)}") from None
    codec = Codec[Any](
        lambda value: to_json(shape.write(value)), lambda data: shape.read(loads(data))
    )
    write = partial(_encode_checked, codec, kind) if is_read_back else codec.encode

    def encode(value: Any) -> bytes:
        try:
            data = write(value)
        except TypeError as error:
            # A part that is declared as Any has a value that JSON cannot represent.
            advice = f"convert it first, or declare its type, or {_pass_format_for(value)}"
            raise ValueError(f"{error}: {advice}") from None
        check_stack_to_read(data, codec.decode)
        return data

    def dump(value: Any) -> bytes:
        return dumps(written := shape.write(value)) or _dumps(written).encode()

    return _Functions(encode, codec.decode, shape.load_all, dump)


def _encode_checked(codec: Codec[T], kind: object, value: T) -> bytes:
    """Encode a value, and check that it decodes unchanged. The error suggests another format."""
    data = codec.encode(value)
    try:
        check_stored(value, data, codec, kind)
    except Changed as error:
        raise ValueError(f"{error}, or {_pass_format_for(value)}") from None
    return data


def _pass_format_for(value: object) -> str:
    from marram.api.codecs.advice import option_for

    return f"pass {option_for(value)}"


def _pydantic(kind: Any) -> _Functions:
    pydantic = import_module("pydantic")
    if tuple(map(int, pydantic.VERSION.split(".")[:2])) < _PYDANTIC:
        raise Unsupported(
            f"pydantic {pydantic.VERSION} cannot read what it wrote by name: pydantic must be "
            "2.11 or newer"
        )

    def library_of(part: Any) -> Library:
        adapter = pydantic.TypeAdapter(part)
        # Write the fields' own names: a model may use other aliases for input than for output.
        return Library(
            partial(adapter.validate_json, by_alias=True, by_name=True),
            partial(adapter.dump_json, by_alias=False, round_trip=True, warnings=False),
        )

    decode, dump = restoring(kind, library_of)
    codec = Codec[Any](partial(dump, warnings="error"), decode)
    unstored = unstored_by_pydantic(kind)

    def encode(value: Any) -> bytes:
        if unstored:
            raise ValueError(
                f"pydantic does not store {unstored[0]}, so each read would take it from the clock "
                "again: give that field a default"
            )
        return _encode_checked(codec, kind, value)

    return _Functions(encode, decode, dump=dump)


def _msgspec(kind: Any) -> _Functions:
    msgspec = import_module("msgspec")
    decode, dump = restoring(
        kind, lambda part: Library(msgspec.json.Decoder(part).decode, msgspec.json.encode)
    )
    codec = Codec[Any](dump, decode)

    def encode(value: Any) -> bytes:
        converted = msgspec.convert(value, kind)
        check_depth(data := dump(converted))
        check_keys(value, converted)
        check_stored(converted, data, codec, kind)
        return data

    return _Functions(encode, decode, dump=dump)


def _plain() -> _Functions:
    from marram.api.codecs.plain import PlainCodec

    codec = PlainCodec()
    return _Functions(codec.encode, codec.decode)


def _numpy(kind: Any = None) -> _Functions:
    arrays = Arrays(kind)
    return _Functions(arrays.encode, arrays.decode, arrays.decode_many)


CODECS: Final[dict[str, Callable[[], _Functions]]] = {
    "auto": _auto,
    "bytes": _bytes,
    "str": _str,
    "json": _json,
    "msgpack": _msgpack,
    "numpy": _numpy,
    "plain": _plain,
}
"""Maps each format's name to the function that builds its codec."""
