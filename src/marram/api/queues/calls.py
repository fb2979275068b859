"""Function: a task's function, and how its calls and results are stored.

    a job's value     {"task":"resize","args":[],"kwargs":{"path":"a.png","width":200}}
    a result record   {"task":"resize","value":"small/a.png"}

Each argument and result is encoded by its annotation; without one that has a codec, as "auto". An
encoding that is JSON stands as it is, and any other as {"$base64":"..."}.

A job outlasts the code that has stored it, so it does not rely on the reader's signature:

* Arguments are stored by name, so they survive a change of their order. Only a call that uses a
  positional-only parameter or *args keeps its positional arguments by place.
* "by_place" says how many were given by place, because a decorator can tell.
* "typed" lists the values that only an annotation can decode. Without one they are refused, since
  "auto" would return a date as its text.
* "base64" has the outline of each of these annotations that has bytes. In JSON bytes look like
  text, so only an annotation with the same outline reads such a value, and it decodes no other as
  base 64.
* "unset" has the fields of pydantic's models that were not set (unset.py).

Where an annotation leaves a part open, as a bare `dict` does, JSON may be unable to keep that part.
The value is then stored as "auto", if it fits the rest of the annotation.

Not here: which functions a queue has (registry.py), and the keys (docs/formats/queue.md).
Threading: any thread.
"""

from __future__ import annotations

import inspect
import json
import sys
from base64 import b64decode, b64encode
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import cached_property, partial
from inspect import BoundArguments, Parameter
from types import NoneType, UnionType
from typing import Annotated, Any, Final, NamedTuple, Union, get_args, get_origin

from marram.api.codecs.aliases import unaliased
from marram.api.codecs.declared import has_alias
from marram.api.codecs.plain import NotPlain
from marram.api.codecs.shapes import shape_of
from marram.api.codecs.signatures import resolved, signature_of
from marram.api.codecs.values import REFUSALS, Codec, value_codec
from marram.api.queues.unset import mark_unset, unset_in
from marram.errors import InvalidType
from marram.foundation.env.alarms import ignoring
from marram.foundation.native.json_text import loads

_BINARY: Final = "$base64"
# The result is labelled with a keyword, so that no parameter can have the same name.
_RETURN: Final = "return"
_BY_PLACE: Final = (Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD)
_ONLY_BY_PLACE: Final = (Parameter.POSITIONAL_ONLY, Parameter.VAR_POSITIONAL)
_SCALARS: Final = (str, int, float, bool, NoneType)
_AUTO: Final = value_codec("auto")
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
        except ValueError:
            # Some callables written in C, such as dict, have no signature.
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
        typed: dict[str, str] = {}
        bound = self._bind(args, kwargs, partial(self._write, typed))
        kinds = (self._signature.parameters[name].kind for name in bound.arguments)
        unnamed, named = _split(bound, len(args) if any(k in _ONLY_BY_PLACE for k in kinds) else 0)
        stored: dict[str, object] = {"task": self.name, "args": unnamed, "kwargs": named}
        if len(args) < len(bound.args):
            stored["by_place"] = len(args)
        return _json(stored, typed, lambda: self._signature.bind(*args, **kwargs).arguments)

    def decode_call(self, stored: Mapping[str, Any]) -> Call:
        """Return the call in a job's JSON. Raises one of REFUSALS."""
        args, kwargs = stored.get("args", []), stored.get("kwargs", {})
        if not (isinstance(args, list) and isinstance(kwargs, dict)):
            raise ValueError('"args" must be an array, and "kwargs" an object')
        bound = self._bind(args, kwargs, partial(self._read, stored))
        mark_unset(bound.arguments, stored.get("unset"))
        return Call(self, bound.arguments, *_split(bound, stored.get("by_place", len(bound.args))))

    def encode_result(self, value: object) -> bytes:
        """Return a result record. Raises InvalidType."""
        typed: dict[str, str] = {}
        stored = self._write(typed, _RETURN, _RETURN, value)
        return _json({"task": self.name, "value": stored}, typed, lambda: value)

    def decode_result(self, record: bytes) -> Any:
        """Return the value in a result record. Raises one of REFUSALS."""
        stored = loads(record)
        value = self._read(stored, _RETURN, _RETURN, stored["value"])
        mark_unset(value, stored.get("unset"))
        return value

    # -- private -----------------------------------------------------------------------------------

    def _bind(
        self,
        args: Sequence[object],
        kwargs: Mapping[str, object],
        convert: Callable[[str, str, object], object],
    ) -> BoundArguments:
        """Bind the arguments, and replace each by convert(parameter, label, argument).

        The label is the argument's keyword. For a positional-only argument or *args, it is "/"
        followed by the parameter's name.
        """
        try:
            bound = self._signature.bind(*args, **kwargs)
        except TypeError as error:
            raise InvalidType(f"{self.name}(): {error}") from None
        for name, given in bound.arguments.items():
            kind = self._signature.parameters[name].kind
            label = f"/{name}" if kind in _ONLY_BY_PLACE else name
            if kind is Parameter.VAR_POSITIONAL:
                bound.arguments[name] = [convert(name, label, each) for each in given]
            elif kind is Parameter.VAR_KEYWORD:
                bound.arguments[name] = {key: convert(name, key, given[key]) for key in given}
            else:
                bound.arguments[name] = convert(name, label, given)
        return bound

    @cached_property
    def _kinds(self) -> dict[str, object]:
        """The type of each parameter, resolved on first use, when all classes are defined."""
        names = getattr(inspect.unwrap(self.call), "__globals__", {})
        annotations = {name: each.annotation for name, each in self._signature.parameters.items()}
        annotations[_RETURN] = self._signature.return_annotation
        return {name: _kind_of(annotation, names) for name, annotation in annotations.items()}

    @cached_property
    def _codecs(self) -> dict[str, Codec[Any]]:
        return {name: _codec_of(unaliased(kind)) for name, kind in self._kinds.items()}

    @cached_property
    def _aliased(self) -> set[str]:
        return {name for name, kind in self._kinds.items() if has_alias(kind)}

    @cached_property
    def _outlines(self) -> dict[str, str]:
        """The outline of each parameter's type, such as "list bytes"; "" if it has no bytes."""
        outlines = {name: _names_in(kind) for name, kind in self._kinds.items()}
        return {name: " ".join(each) if "bytes" in each else "" for name, each in outlines.items()}

    def _write(self, typed: dict[str, str], parameter: str, label: str, value: object) -> object:
        """Return the JSON form of a value.

        If only its annotation can decode that form, also add its label and outline to `typed`.
        """
        codec = self._codecs[parameter]
        try:
            data = codec.encode(value)
        except REFUSALS as error:
            if self._fits_loosely(parameter, value):
                with suppress(*REFUSALS):
                    return _embedded(_AUTO.encode(value))
            # Cut off the advice to pass value=, because a task has no such option.
            cause = str(error).partition(", or pass value=")[0]
            if isinstance(error, NotPlain):
                cause = (
                    f"a {error.kind.__name__} is not plain data; convert it, or annotate it with "
                    f"a dataclass or a model that its module defines{_flaw(self._kinds[parameter])}"
                )
            what = f"{_what(parameter)} of {self.name}()"
            raise InvalidType(f"{what} cannot be stored: {cause}") from error
        stored = _embedded(data)
        if codec is not _AUTO and not (type(value) in _SCALARS and stored == value):
            typed[label] = self._outlines[parameter]
        return stored

    def _read(self, whole: Mapping[str, Any], parameter: str, label: str, stored: Any) -> Any:
        """Decode one argument or result. whole: the job or the record that contains `stored`."""
        codec, typed = self._codecs[parameter], whole.get("typed", ())
        if parameter in self._aliased and label not in typed:
            # Releases up to 0.10 have stored plain data as "auto" here, without any check.
            codec = _AUTO
        had_bytes, has_bytes = dict(whole.get("base64", {})).get(label), self._outlines[parameter]
        if codec is _AUTO and label in typed:
            raise ValueError(
                f"{_what(label)} was encoded by a type annotation that this code lacks, or "
                "imports only for type checkers"
            )
        if had_bytes and had_bytes != has_bytes:
            raise ValueError(
                f"{_what(label)} was encoded by another annotation, which had bytes in other places"
            )
        if not _is_binary(stored):
            # The annotation has gained bytes since the job was stored. Decoding would take a stored
            # str for base 64, so encode the value first, which refuses such a str.
            if has_bytes and not had_bytes and codec is not _AUTO:
                return codec.decode(codec.encode(stored))
            return codec.decode(_dumps(stored).encode())
        data = b64decode(stored[_BINARY])
        if codec is not _AUTO and label not in typed:
            # The value was stored as "auto": it has open parts, or the annotation is newer.
            value = _AUTO.decode(data)
            try:
                data = codec.encode(value)
            except REFUSALS:
                if self._fits_loosely(parameter, value):
                    return value
                raise
        return codec.decode(data)

    def _fits_loosely(self, parameter: str, value: object) -> bool:
        """Return whether a value fits its annotation, whatever it has in the open parts."""
        kind = unaliased(self._kinds[parameter])
        with suppress(*REFUSALS):
            shape_of(kind, is_read_back=True, takes_any_keys=True).write(value)
            return True
        return False


def _split(bound: BoundArguments, count: int) -> tuple[Sequence[object], dict[str, object]]:
    """Return the first `count` arguments, and the others by name."""
    args = bound.args
    named = dict(zip(list(bound.arguments)[count:], args[count:], strict=False))
    return args[:count], named | bound.kwargs


def _json(
    stored: dict[str, object], typed: Mapping[str, str], given: Callable[[], object]
) -> bytes:
    """Return a job or a record.

    typed: the outlines of its typed values, by label. given: returns its arguments, or its result.
    """
    unset = unset_in(given()) if typed and "pydantic" in sys.modules else None
    outlines = {label: outline for label, outline in typed.items() if outline}
    members = {"typed": sorted(typed), "base64": outlines, "unset": unset}
    return _dumps(stored | {name: each for name, each in members.items() if each}).encode()


def _embedded(data: bytes) -> object:
    """Return encoded bytes as a part of a JSON document: parsed if they are JSON, else base 64."""
    with suppress(ValueError, RecursionError):
        parsed = loads(data)
        if _dumps(parsed).encode() == data and not _is_binary(parsed):
            return parsed
    return {_BINARY: b64encode(data).decode()}


def _what(label: str) -> str:
    return "the result" if label == _RETURN else f"the argument {label.removeprefix('/')!r}"


def _is_binary(stored: object) -> bool:
    return isinstance(stored, dict) and _BINARY in stored


def _kind_of(annotation: object, names: dict[str, Any]) -> object:
    """Evaluate an annotation with `names`, its module's globals; return Any if that fails."""
    with ignoring(Exception):  # it may have names that exist only for type checkers
        return resolved(annotation, names)
    return Any


def _names_in(kind: object, outer: tuple[object, ...] = ()) -> list[str]:
    """Return the names of the types in a type, in order, but without None and classes' fields.

    outer: the types around it, because an alias can recur.
    """
    if kind is NoneType or any(kind is each for each in outer):
        return []
    origin = get_origin(kind)
    inner = list(get_args(kind)[: 1 if origin is Annotated else None])
    # Include the type behind a NewType or an alias, if it can be evaluated.
    with suppress(NameError):
        inner += [getattr(kind, at) for at in ("__supertype__", "__value__") if hasattr(kind, at)]
    names = [name for each in inner for name in _names_in(each, (*outer, kind))]
    if inner and origin in (None, Annotated, Union, UnionType):
        return names
    name = "bytes" if kind is bytearray else getattr(origin or kind, "__name__", None)
    return [name, *names] if isinstance(name, str) else names


def _codec_of(kind: Any) -> Codec[Any]:
    # The usual codecs for str and bytes write raw bytes, but a job needs JSON.
    if kind in (str, bytes):
        shape = shape_of(kind)
        return Codec(
            lambda value: _dumps(shape.write(value)).encode(),
            lambda data: shape.read(loads(data)),
        )
    if kind not in (Parameter.empty, Any, object):
        with suppress(InvalidType):
            return value_codec(kind)
    return _AUTO


def _flaw(kind: object) -> str:
    """Return why an annotation has no codec, as the end of a message; "" if there is none."""
    if kind not in (Parameter.empty, Any, object):
        try:
            value_codec(kind)
        except InvalidType as error:
            return f". Its annotation cannot be used: {str(error).partition(': pass value=')[0]}"
    return ""
