"""Refuses to read a view's value that lacks a field whose default varies, as with uuid4.

Each read would give that field another value. edit() and update() still read the value, because
they store the default. A job is delivered, and not looked up, so queues have no such check.

Not here: views with upgrade=, whose function decides what an older value lacks (upgrades.py).
Threading: pure functions.
"""

from __future__ import annotations

import dataclasses
import dis
from collections.abc import Iterable, Iterator
from importlib import import_module
from inspect import getmodule
from types import BuiltinFunctionType, CodeType, ModuleType
from typing import Any, Final

from marram.api.codecs.declared import CLOCKS, classes_named, with_newest
from marram.api.codecs.values import Codec, KindCodec, T, value_codec
from marram.foundation.env.alarms import ignoring

_CONSTANT: Final = (dict, frozenset, list, set, str, tuple)


@dataclasses.dataclass(frozen=True)
class _CheckingCodec(KindCodec[T]):
    """A KindCodec that edits with the functions of `unchecked`."""

    unchecked: KindCodec[T] = dataclasses.field(kw_only=True)

    def __reduce__(self) -> Any:
        return view_codec, (with_newest(self.kind),)

    def _decode_to_edit(self, data: bytes) -> tuple[T, Codec[T]]:
        return self.unchecked._decode_to_edit(data)


def view_codec(kind: Any) -> Codec[Any]:
    """Like value_codec(), with the check if a class has a default that may vary."""
    codec = value_codec(kind)
    if codec is kind or not isinstance(codec, KindCodec) or (dump := codec.dump) is None:
        return codec
    factories = (each for named in classes_named([codec.kind]) for each in _factories(named))
    fields = [
        (f'"{name}"'.encode(), has_one_name and _is_clock(factory))
        for name, factory, has_one_name in factories
        if callable(factory) and factory not in _CONSTANT
    ]

    def check(data: bytes) -> None:
        for name, is_clock in fields:
            if name in data:
                continue
            first = second = b""
            # dump() may refuse a field's default.
            with ignoring(Exception):
                first, second = dump(codec.decode(data)), dump(codec.decode(data))
            # The name is in neither if the value has no object of that class.
            if name in first and (is_clock or first != second):
                raise ValueError(
                    f"it has no field {name.decode()}, and each read would give it another "
                    "default. Store the default with an edit() of each older value, or give the "
                    "view an upgrade= that sets the field"
                )

    def decode(data: bytes) -> Any:
        check(data)
        return codec.decode(data)

    def decode_many(column: list[bytes]) -> Iterable[Any]:
        for data in column:
            check(data)
        return codec.decode_many(column)

    checking = _CheckingCodec(codec.encode, decode, codec.kind, decode_many, dump, unchecked=codec)
    return checking if fields else codec


def _factories(kind: Any) -> Iterator[tuple[str, object, bool]]:
    """Yield each field's stored name, its default_factory, and whether it has no alias."""
    if hasattr(kind, "__pydantic_fields__"):
        for name, info in kind.__pydantic_fields__.items():
            yield name, info.default_factory, info.validation_alias is None
    elif hasattr(kind, "__struct_fields__"):
        for field in import_module("msgspec").structs.fields(kind):
            yield field.encode_name, field.default_factory, True
    elif dataclasses.is_dataclass(kind):
        yield from ((each.name, each.default_factory, True) for each in dataclasses.fields(kind))


def _is_clock(factory: object) -> bool:
    # Two calls of a clock may agree, although a later one differs.
    code, known = getattr(factory, "__code__", None), getattr(factory, "__globals__", {})
    names = getattr(code, "co_names", ())
    steps = dis.get_instructions(code) if isinstance(code, CodeType) else ()
    # Only globals count as modules: the attribute in `datetime.time` is no clock.
    used = (known.get(step.argval) for step in steps if step.opname == "LOAD_GLOBAL")
    modules = (getmodule(each) for each in used if type(each) in (ModuleType, BuiltinFunctionType))
    uses_time = any(module and module.__name__ == "time" for module in modules)
    return uses_time or not CLOCKS.isdisjoint((getattr(factory, "__name__", ""), *names))
