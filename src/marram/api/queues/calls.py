"""Function: a task's function, and how its calls and results are stored.

    a job's value     {"task":"resize","args":[],"kwargs":{"path":"a.png","width":200}}
    a result record   {"task":"resize","value":"small/a.png"}

Each argument and result is encoded by its annotation; without one that has a codec, as "auto". An
encoding that is JSON stands as it is, and any other as {"$base64":"..."}. If all of a call's
arguments have names, they are stored by these, so a waiting job survives a change of their order.
A decorator can tell which were given by keyword, so the worker passes those by keyword again.

Not here: which functions a queue has (registry.py), and the keys (docs/formats/queue.md).
Threading: any thread.
"""

from __future__ import annotations

import inspect
import json
from base64 import b64decode, b64encode
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import cached_property
from inspect import BoundArguments, Parameter
from types import NoneType
from typing import Any, Final, NamedTuple

from marram.api.codecs.plain import NotPlain
from marram.api.codecs.shapes import shape_of
from marram.api.codecs.signatures import resolved, signature_of
from marram.api.codecs.values import REFUSALS, Codec, value_codec
from marram.errors import InvalidType

_BINARY: Final = "$base64"
_RETURN: Final = "return"  # which no parameter can be called
_BY_PLACE: Final = (Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD)
_BY_NAME: Final = (Parameter.POSITIONAL_OR_KEYWORD, Parameter.KEYWORD_ONLY)
_dumps: Final = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"), allow_nan=False).encode


class Call(NamedTuple):
    """The decoded value of a task's job. arguments: all of `args` and `kwargs`, by parameter."""

    function: Function
    arguments: Mapping[str, object]
    args: Sequence[object]
    kwargs: Mapping[str, object]


class Function:
    """A function that is a task. keep_ms: how long its results are kept; 0 for not at all."""

    def __init__(self, call: Callable[..., Any], name: str, takes_job: bool, keep_ms: int) -> None:
        """Raises InvalidType."""
        self.call = call
        self.name = name
        self.takes_job = takes_job
        self.keep_ms = keep_ms
        try:
            signature = signature_of(call)
        except ValueError:  # as for dict, and some other things that are written in C
            raise InvalidType(f"the task {name} has no signature: wrap it in a function") from None
        parameters = list(signature.parameters.values())
        if takes_job and not (parameters and parameters.pop(0).kind in _BY_PLACE):
            raise InvalidType(f"with takes_job=True, {name}() needs a first parameter for the job")
        self._signature = signature.replace(parameters=parameters)

    @property
    def returns_none(self) -> bool:
        """Whether it is annotated with `-> None`."""
        return self._signature.return_annotation in (None, NoneType, "None")

    def encode_call(self, args: Sequence[object], kwargs: Mapping[str, object]) -> bytes:
        """Return a job's value. Raises InvalidType."""
        bound = self._bind(args, kwargs, self._write)
        stored: dict[str, object] = {"task": self.name, "args": (), "kwargs": bound.arguments}
        if any(self._signature.parameters[name].kind not in _BY_NAME for name in bound.arguments):
            stored.update(args=bound.args, kwargs=bound.kwargs)
        if len(args) < len(bound.args):
            stored["by_place"] = len(args)
        return _dumps(stored).encode()

    def decode_call(self, stored: Mapping[str, Any]) -> Call:
        """Return the call in a job's JSON. Raises one of REFUSALS."""
        args, kwargs = stored.get("args", []), stored.get("kwargs", {})
        if not (isinstance(args, list) and isinstance(kwargs, dict)):
            raise ValueError('"args" must be an array, and "kwargs" an object')
        bound = self._bind(args, kwargs, self._read)
        args, kwargs = bound.args, bound.kwargs
        by_place = stored.get("by_place", len(args))
        named = dict(zip(list(bound.arguments)[by_place:], args[by_place:], strict=False))
        return Call(self, bound.arguments, args[:by_place], named | kwargs)

    def encode_result(self, value: object) -> bytes:
        """Return a result record. Raises InvalidType."""
        return _dumps({"task": self.name, "value": self._write(_RETURN, value)}).encode()

    def decode_result(self, record: bytes) -> Any:
        """Return the value in a result record. Raises one of REFUSALS."""
        return self._read(_RETURN, json.loads(record)["value"])

    # -- private -----------------------------------------------------------------------------------

    def _bind(
        self,
        args: Sequence[object],
        kwargs: Mapping[str, object],
        convert: Callable[[str, object], object],
    ) -> BoundArguments:
        """Bind the arguments, and replace each by convert(the name of its parameter, argument)."""
        try:
            bound = self._signature.bind(*args, **kwargs)
        except TypeError as error:
            raise InvalidType(f"{self.name}(): {error}") from None
        for name, given in bound.arguments.items():
            kind = self._signature.parameters[name].kind
            if kind is Parameter.VAR_POSITIONAL:
                bound.arguments[name] = [convert(name, each) for each in given]
            elif kind is Parameter.VAR_KEYWORD:
                bound.arguments[name] = {key: convert(name, each) for key, each in given.items()}
            else:
                bound.arguments[name] = convert(name, given)
        return bound

    @cached_property
    def _codecs(self) -> dict[str, Codec[Any]]:
        """By parameter. They are made at the first use, when the module has defined its classes."""
        names = getattr(inspect.unwrap(self.call), "__globals__", {})
        annotations = {name: each.annotation for name, each in self._signature.parameters.items()}
        annotations[_RETURN] = self._signature.return_annotation
        return {name: _codec_of(annotation, names) for name, annotation in annotations.items()}

    def _write(self, parameter: str, value: object) -> object:
        try:
            data = self._codecs[parameter].encode(value)
        except REFUSALS as error:
            what = "the result" if parameter == _RETURN else f"the argument {parameter!r}"
            cause = str(error).partition(", or pass value=")[0]  # which a task has not
            if isinstance(error, NotPlain):
                cause = (
                    f"a {error.kind.__name__} is not plain data; convert it, or annotate it with "
                    "a dataclass or a model that its module defines"
                )
            raise InvalidType(f"{what} of {self.name}() cannot be stored: {cause}") from error
        with suppress(ValueError, RecursionError):
            parsed = json.loads(data)
            if _dumps(parsed).encode() == data and not _is_binary(parsed):
                return parsed
        return {_BINARY: b64encode(data).decode()}

    def _read(self, parameter: str, stored: Any) -> Any:
        data = b64decode(stored[_BINARY]) if _is_binary(stored) else _dumps(stored).encode()
        return self._codecs[parameter].decode(data)


def _is_binary(stored: object) -> bool:
    return isinstance(stored, dict) and _BINARY in stored


def _codec_of(annotation: object, names: dict[str, Any]) -> Codec[Any]:
    """Return the codec for an annotation. names: those of its module."""
    try:
        kind = resolved(annotation, names)
    except Exception:  # it may have names that exist only for type checkers
        kind = Any
    if kind in (str, bytes):  # whose own codecs write no JSON
        shape = shape_of(kind)
        return Codec(
            lambda value: _dumps(shape.write(value)).encode(),
            lambda data: shape.read(json.loads(data)),
        )
    if kind not in (Parameter.empty, Any, object):
        with suppress(InvalidType):
            return value_codec(kind)
    return value_codec("auto")
