"""The codec "plain": a compact binary encoding of Python's data, which preserves types exactly.

    None bool int float complex str bytes bytearray range Decimal Fraction UUID
    tuple list dict set frozenset OrderedDict Counter deque
    date time datetime timedelta timezone ZoneInfo, paths, numpy's arrays and scalars
    the classes that the program names (plain_classes.py)

A subclass is another type, and is refused rather than returned as its base class. An object that
occurs twice comes back as two equal objects.

Unlike with pickle, the stored bytes cannot name code to run. They can only select a type in
_RECORDS, a class that the program has listed in `types`, or the program's fallback codec. No stored
name is ever imported, and the types of a record's fields are checked before its class is called.

Not here: the bytes (plain_bytes.py, docs/formats/plain.md).
Threading: any thread.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from functools import cache, partial
from importlib import import_module
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from marram.api.codecs.codec import Codec
from marram.api.codecs.declared import newest, real_class
from marram.api.codecs.plain_bytes import Join, PastLimit, Split, pack, unpack
from marram.api.codecs.plain_classes import (
    Named,
    can_be_named,
    classes_of,
    fields_in,
    full_name,
    name_of,
    redefinition_of,
    unknown_fields,
)
from marram.api.codecs.unknown import Fields, UnknownFields
from marram.errors import Error, InvalidArgument, InvalidType
from marram.foundation.env.installation import pip_command

if TYPE_CHECKING:
    from marram.api.codecs.arrays import Arrays

MAX_BYTES: Final = 1 << 30

_FALLBACK: Final = 0xA0
_NAMED: Final = 0xA1
_ADVICE: Final = ": give marram.PlainCodec "
_ZONE_KEY: Final = re.compile(r"[\w+-]{1,32}(/[\w+-]{1,32}){0,3}", re.ASCII)


class NotPlain(InvalidType):
    """A value has a part that the codec does not store. `kind` is the class of that part."""

    def __init__(self, message: str, kind: type = object) -> None:
        super().__init__(message)
        self.kind = kind

    @property
    def cause(self) -> str:
        """The error's message without its advice, which applies only to a PlainCodec."""
        return str(self).partition(_ADVICE)[0]


class NotAllowed(ValueError):
    """The bytes are intact, but need a class or a fallback that this codec was not given."""


class PlainCodec(Codec[Any]):
    """The codec "plain", with more classes: `db.typed(str, marram.PlainCodec([User]))`.

    types: the additional classes, which may be dataclasses, enums, named tuples, and classes of
        pydantic or msgspec. Such classes in the annotations of their fields are included
        automatically. If a module redefines a class, as a notebook's cell does, the new class
        replaces the old class. A new class that lacks a field does so only once one of its objects
        has been written.
    fallback: the codec for any other part of a value, such as Codec(pickle.dumps, pickle.loads).
        It encodes the whole value if that value contains itself, or is too deep or too large.
    max_bytes: the size limit of an encoded value, in bytes.

    encode() raises a TypeError for a value that it cannot store. decode() raises a ValueError for
    bytes that are damaged, or that need a class or a fallback that this codec lacks.
    """

    def __init__(
        self,
        types: Iterable[type] = (),
        fallback: Codec[Any] | None = None,
        *,
        max_bytes: int = MAX_BYTES,
    ) -> None:
        if not isinstance(fallback, Codec | None):
            raise InvalidType(f"fallback must be a marram.Codec, not {type(fallback).__name__}")
        if type(max_bytes) is not int or not 0 < max_bytes < 1 << 63:
            raise InvalidArgument(f"max_bytes must be a positive integer, not {max_bytes!r}")
        # This dict also keeps the earlier definitions of a class that was defined again.
        self._classes: dict[type, Named] = {}
        self._by_name: dict[str, Named] = {}
        self._allow(types)
        self._fallback = fallback
        self._max_bytes = max_bytes
        super().__init__(self._encode, self._decode)

    def __repr__(self) -> str:
        names = [full_name(named.kind) for named in self._by_name.values()]
        return f"<marram.PlainCodec types={names} fallback={self._fallback}>"

    def __reduce__(self) -> Any:
        types = [self._newest(name).kind for name in list(self._by_name)]
        return _unpickled, (types, self._fallback, self._max_bytes)

    def _allow(self, types: Iterable[type]) -> None:
        classes = classes_of(types)
        self._classes.update(classes)
        self._by_name.update({named.name: named for named in classes.values()})

    def _newest(self, name: str) -> Named:
        """Return the newest definition of the class with this name."""
        kind = redefinition_of(self._by_name[name])
        if kind is not None:
            self._allow([kind])
        return self._by_name[name]

    def _moved(self, stored: str) -> str:
        """Return the name in `types` of marram's class that another release has stored.

        Such a class may have been in any of marram's modules. Raises NotAllowed.
        """
        if stored.startswith("marram."):
            for name, named in self._by_name.items():
                if name.startswith("marram.") and stored.endswith(f".{named.kind.__name__}"):
                    return name
        raise NotAllowed(
            f"the value contains an object of the class {stored!r:.200}: name that class in types="
        )

    def _decode_to_edit(self, data: bytes) -> tuple[Any, Codec[Any]]:
        found: list[tuple[object, Fields]] = []

        def join(tag: int, fields: tuple[Any, ...]) -> Any:
            made = self._join(tag, fields)
            if tag == _NAMED and (ignored := unknown_fields(made, fields[1])):
                found.append((made, ignored))
            return made

        value = self._decode(data, join)
        if not found:
            return value, self
        return value, Codec(partial(self._encode_with, UnknownFields(value, found)), self.decode)

    def _encode_with(self, unknown: UnknownFields, value: Any) -> bytes:
        by_id = unknown.after_change(value)

        def split(part: Any) -> tuple[int, tuple[Any, ...]]:
            tag, fields = self._split(part)
            if tag == _NAMED and id(part) in by_id:
                known = fields_in(fields[1])
                known.update(by_id[id(part)] | known)
            return tag, fields

        return self._encode(value, split)

    def _encode(self, value: Any, split: Split | None = None) -> bytes:
        try:
            return pack(value, split or self._split, self._max_bytes)
        except PastLimit as error:
            if self._fallback is None:
                raise NotPlain(f"the value cannot be stored: {error}", type(value)) from None
        record = _FALLBACK, (self._fallback.encode(value),)
        return pack(..., lambda _: record, self._max_bytes)

    def _decode(self, data: bytes, join: Join | None = None) -> Any:
        data = data if type(data) is bytes else bytes(memoryview(data))
        try:
            return unpack(data, join or self._join)
        except Error:
            raise
        # numpy raises SystemError if an array of strings contains an invalid code point.
        except (TypeError, LookupError, ArithmeticError, SystemError) as error:
            raise ValueError(f"the value is damaged: {error}") from error

    def _split(self, value: Any) -> tuple[int, tuple[Any, ...]]:
        kind = type(value)
        named = self._classes.get(kind)
        if named is not None:
            return _NAMED, (named.name, named.state_of(value))
        record, why = _record_of(kind), ""
        if record is not None:
            try:
                return record.tag, record.fields_of(value)
            except ValueError as error:
                why = f" ({error})"
        older = self._by_name.get(name_of(kind))
        if older is not None and newest(older.kind) is kind and can_be_named(kind):
            self._allow([kind])
            return self._split(value)
        if self._fallback is not None:
            return _FALLBACK, (self._fallback.encode(value),)
        how = f"types=[{kind.__name__}]" if can_be_named(kind) else "a fallback, such as pickle"
        message = f"{full_name(kind)} is not plain data{why}{_ADVICE}{how}"
        raise NotPlain(message, kind)

    def _join(self, tag: int, fields: tuple[Any, ...]) -> Any:
        record = _BY_TAG.get(tag)
        if record is not None:
            _check(fields, record.field_types)
            return record.make(_class_of(record.name), *fields)
        if tag == _NAMED:
            _check(fields, (str, object))
            name = fields[0] if fields[0] in self._by_name else self._moved(fields[0])
            return self._newest(name).make(fields[1])
        if tag != _FALLBACK:
            raise ValueError(f"the value has the unknown tag {tag:#x}")
        _check(fields, (bytes,))
        if self._fallback is None:
            raise NotAllowed(
                "the value was written by a fallback, such as pickle: pass the same fallback="
            )
        return self._fallback.decode(fields[0])


def _unpickled(types: list[type], fallback: Codec[Any] | None, max_bytes: int) -> PlainCodec:
    return PlainCodec(types, fallback, max_bytes=max_bytes)


def _check(fields: tuple[Any, ...], types: tuple[Any, ...]) -> None:
    """Raise ValueError unless a record's fields have these types.

    Otherwise damaged bytes could cause a call like Fraction("1e999999999"), which takes hours.
    """
    if len(fields) != len(types) or not all(map(isinstance, fields, types)):
        raise ValueError("the value is damaged: a record has the wrong fields")


class _Record(NamedTuple):
    """How a type of the standard library or of numpy is stored.

    `name` is the class's "module.name". It is a string, so that the module need not be imported
    until a value has this type. fields_of() returns the fields of an object, and raises ValueError
    if the object cannot be stored. make() rebuilds the object from the class and those fields.
    """

    tag: int
    name: str
    field_types: tuple[Any, ...]
    fields_of: Callable[[Any], tuple[Any, ...]]
    make: Callable[..., Any] = lambda kind, *fields: kind(*fields)


@cache
def _class_of(name: str) -> Any:
    module, _, attribute = name.partition(".")
    try:
        kind = getattr(import_module(module), attribute)
    except ModuleNotFoundError:
        raise NotAllowed(
            f"the value contains a {name}, whose package is missing: {pip_command(module)}"
        ) from None
    # A test that freezes the clock may have replaced the class by a subclass. Find the original.
    return next((each for each in reversed(kind.__mro__) if each.__name__ == attribute), kind)


def has_record(kind: type) -> bool:
    """Return whether a type is one of the supported types of the standard library or numpy."""
    return _record_of(kind) is not None


def _record_of(kind: type) -> _Record | None:
    """Return the record for exactly this type, if there is one."""
    record = _by_class.get(kind)
    if record is None:
        kind = real_class(kind)
        package = str(kind.__module__).partition(".")[0]
        record = _BY_NAME.get(f"{package}.{kind.__name__}")
        if package == "numpy" and issubclass(kind, _class_of("numpy.generic")):
            record = _BY_NAME["numpy.generic"]
        elif record is None or _class_of(record.name) is not kind:
            return None
        _by_class[kind] = record
    return record


def _text(value: Any) -> tuple[str]:
    return (str(value),)


def _path(kind: type, text: str) -> object:
    """Return a path of this class; a pure path if the class belongs to another operating system."""
    is_native = kind is type(_class_of("pathlib.Path")())
    return (kind if is_native else _class_of(f"pathlib.Pure{kind.__name__}"))(text)


def _with_fold(kind: Any, *fields: Any) -> Any:
    return kind(*fields[:-1], fold=fields[-1])


def _zone_key(key: str | None) -> str:
    if not _ZONE_KEY.fullmatch(key or ""):
        raise ValueError(f"{key!r:.60} is not the name of a time zone")
    return str(key)


def _zone(kind: Any, key: str) -> Any:
    try:
        return kind(_zone_key(key))
    except (OSError, KeyError):
        raise ValueError(f"this system has no time zone {key!r}: {pip_command('tzdata')}") from None


@cache
def _arrays() -> Arrays:
    # Import this late, because only values from numpy need it.
    from marram.api.codecs.arrays import Arrays

    return Arrays()


def _timezone(kind: Any, offset: Any, name: str | None) -> Any:
    return kind(offset) if name is None else kind(offset, name)


_DAY: Final = ("year", "month", "day")
_CLOCK: Final = ("hour", "minute", "second", "microsecond", "tzinfo", "fold")
_CLOCK_TYPES: Final = (int, int, int, int, object, int)
_RECORDS: Final = (
    _Record(0xA2, "builtins.complex", (float, float), attrgetter("real", "imag")),
    _Record(0xA3, "builtins.range", (int,) * 3, attrgetter("start", "stop", "step")),
    _Record(0xA4, "decimal.Decimal", (str,), _text),
    _Record(0xA5, "fractions.Fraction", (int, int), attrgetter("numerator", "denominator")),
    _Record(0xA6, "uuid.UUID", (bytes,), lambda v: (v.bytes,), lambda kind, b: kind(bytes=b)),
    _Record(0xA7, "datetime.date", (int,) * 3, attrgetter(*_DAY)),
    _Record(0xA8, "datetime.time", _CLOCK_TYPES, attrgetter(*_CLOCK), _with_fold),
    _Record(
        0xA9, "datetime.datetime", (int,) * 3 + _CLOCK_TYPES, attrgetter(*_DAY, *_CLOCK), _with_fold
    ),
    _Record(0xAA, "datetime.timedelta", (int,) * 3, attrgetter("days", "seconds", "microseconds")),
    _Record(
        0xAB,
        "datetime.timezone",
        (object, str | None),
        lambda v: (*v.__getinitargs__(), None)[:2],
        _timezone,
    ),
    _Record(0xAC, "zoneinfo.ZoneInfo", (str,), lambda v: (_zone_key(v.key),), _zone),
    _Record(0xAD, "pathlib.PosixPath", (str,), _text, _path),
    _Record(0xAE, "pathlib.PurePosixPath", (str,), _text),
    _Record(0xAF, "pathlib.PureWindowsPath", (str,), _text),
    _Record(0xB0, "collections.OrderedDict", (dict,), lambda v: (dict(v),)),
    _Record(0xB1, "collections.Counter", (dict,), lambda v: (dict(v),)),
    _Record(0xB2, "collections.deque", (list, int | None), lambda v: (list(v), v.maxlen)),
    _Record(
        0xB3,
        "numpy.ndarray",
        (bytes,),
        lambda v: (_arrays().encode(v),),
        lambda _, data: _arrays().decode(data),
    ),
    _Record(
        0xB4,
        "numpy.generic",
        (bytes,),
        lambda v: (_arrays().encode(v.__array__()),),
        lambda _, data: _arrays().decode(data).reshape(())[()],
    ),
    _Record(0xB5, "pathlib.WindowsPath", (str,), _text, _path),
)
_BY_TAG: Final = {record.tag: record for record in _RECORDS}
_BY_NAME: Final = {record.name: record for record in _RECORDS}
_by_class: Final[dict[type, _Record]] = {}  # the records that were used so far
