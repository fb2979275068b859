"""What memoize(allow_pickle=True) does with the results and arguments that are not plain data.

    v BYTES     a result in the format of value=; without one, "plain" with the annotation's classes
    p PICKLE    a result that this format refuses

Only functions with that option read these: their keys have a suffix of their own (keys.py).

Threading: pure functions.
"""

from __future__ import annotations

import io
import pickle  # noqa: TID251 - only with allow_pickle=True
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from types import FunctionType
from typing import Any, Final

from marram.api.codecs.plain import PlainCodec
from marram.api.codecs.plain_classes import classes_in, full_name
from marram.api.codecs.values import Codec, encoded
from marram.api.memo.forms import digest_of, package_of
from marram.api.memo.layers import return_type
from marram.errors import InvalidArgument, InvalidType

_PROTOCOL: Final = 4  # with 5, an array's pickle depends on whether it is writable
_RANDOM: Final = {
    "_random": ("Random",),
    "numpy": ("BitGenerator", "Generator", "RandomState"),
    "torch": ("Generator",),
}


def exact_codec(function: Callable[..., object]) -> Codec[Any]:
    """Return a codec that converts nothing, and knows the classes of the return annotation."""
    # The annotation may have names that exist only for type checkers.
    with suppress(InvalidType, InvalidArgument):
        return PlainCodec(classes_in([return_type(function)]))
    return PlainCodec()


def or_pickle(values: Codec[Any]) -> Codec[Any]:
    """Return a codec that pickles what `values` refuses."""
    return Codec(partial(_encode, values), partial(_decode, values))


def digest_of_pickle(value: object, meet: Callable[[object], None]) -> str:
    """Return the hash of an argument's pickle. Raises whatever pickling it does.

    meet: is called with each class and function that the pickle has only by its name.
    """
    _ArgumentPickler(file := io.BytesIO(), meet).dump(value)
    return digest_of(file.getvalue())


def _encode(values: Codec[Any], result: object) -> bytes:
    with suppress(InvalidType):
        return b"v" + encoded(values, result, "result")
    try:
        return b"p" + pickle.dumps(result, _PROTOCOL)
    except (pickle.PicklingError, AttributeError) as error:
        # pickle raises AttributeError for an object of a local class.
        raise TypeError(str(error)) from error


def _decode(values: Codec[Any], data: bytes) -> object:
    if data.startswith(b"v"):
        return values.decode(data[1:])
    try:
        return pickle.loads(memoryview(data)[1:])
    except (pickle.UnpicklingError, AttributeError, EOFError, ImportError) as error:
        # The result's class may no longer exist. ValueError makes the caller compute it again.
        raise ValueError(str(error)) from error


class _ArgumentPickler(pickle.Pickler):
    """Refuses parts whose pickle could select a wrong result, rather than cause a cache miss."""

    def __init__(self, file: io.BytesIO, meet: Callable[[object], None]) -> None:
        super().__init__(file, _PROTOCOL)
        self._meet = meet

    def reducer_override(self, part: object) -> Any:
        if issubclass(type(part), type | FunctionType):
            self._meet(part)
        is_iterator = isinstance(part, Iterator) and not isinstance(part, io.IOBase)
        for base in type(part).__mro__:
            if is_iterator or base.__name__ in _RANDOM.get(package_of(base), ()):
                raise TypeError(f"a stored result would not advance a {full_name(type(part))}")
            if package_of(base) == "marram":
                raise TypeError(f"the pickle of a {full_name(type(part))} lacks its content")
        return NotImplemented
