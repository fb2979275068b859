"""The codec of a memoized function's results, where value= does not choose one.

Rule no-silent-conversion: such a result comes back as it was, or it is refused.

* Without a return annotation the format is "auto".
* An annotation that leaves a part open, such as `dict` or `list[Any]`, takes all plain data. What
  its JSON refuses is stored as "auto" stores it.
* So is a container that fits its annotation, but that JSON would change, such as a tuple for
  `Sequence[int]`, and so are NaN and infinity, which JSON lacks.

Not here: results with allow_pickle=True (pickles.py).
Threading: any thread.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, MutableMapping, Sequence
from contextlib import suppress
from functools import partial
from types import UnionType
from typing import Any, Final, Union, get_args, get_origin

from marram.api.codecs.aliases import unaliased
from marram.api.codecs.auto import PLAIN_TAG
from marram.api.codecs.differences import SCALARS, Part, are_equal, differences
from marram.api.codecs.values import Codec, KindCodec, encoded, value_codec
from marram.api.memo.layers import return_type
from marram.errors import InvalidType

_OR_PICKLE: Final = "Or pass allow_pickle=True to memoize()"
_PLAIN: Final = value_codec("plain")
_OPEN: Final = (Any, object, dict, list, tuple, set, frozenset, Mapping, MutableMapping, Sequence)


def annotated_codec(function: Callable[..., object]) -> Codec[Any]:
    """Return the codec of a function's return annotation. Raises InvalidType."""
    try:
        kind = unaliased(return_type(function))
        return value_codec("auto" if kind is Any else kind)
    except InvalidType as error:
        raise InvalidType(f"{error}. {_OR_PICKLE}") from error


def for_results(values: Codec[Any], *, is_chosen: bool) -> Codec[Any]:
    """Wrap a codec so that it follows the rules in this module's header.

    is_chosen: whether value= has given the codec.
    """
    if not isinstance(values, KindCodec) or (is_chosen and values.kind != "auto"):
        return values
    # Keep the whole codec. Its decode() alone would be pickled with all globals of a script.
    return Codec(partial(_encode, values), partial(_decode, values, _may_be_plain(values.kind)))


def _encode(values: KindCodec[Any], result: object) -> bytes:
    try:
        data = encoded(values, result, "result")
    except InvalidType as error:
        with suppress(InvalidType):
            is_nan = "Out of range float" in str(error) and _may_be_plain(values.kind)
            if (is_nan or _is_open(values.kind)) and _has_outer_class(result, values.kind):
                return PLAIN_TAG + encoded(_PLAIN, result, "result")
        raise InvalidType(f"{error}. {_OR_PICKLE}") from error
    if values.kind != "auto" and type(result) not in SCALARS:
        found = values.decode(data)
        changes = () if are_equal(result, found) else differences(Part(result, found))
        if part := next((each for each in changes if not each.is_unread), None):
            with suppress(InvalidType):
                if _is_container(values.kind) and _has_outer_class(result, values.kind):
                    return PLAIN_TAG + encoded(_PLAIN, result, "result")
            raise InvalidType(
                f"the result cannot be stored, because a {type(part.given).__name__} in it would "
                f"come back as a {type(part.found).__name__}. Annotate its exact type, or name a "
                f"format in value= to accept the change. {_OR_PICKLE}"
            )
    return data


def _decode(values: Codec[Any], may_be_plain: bool, data: bytes) -> object:
    is_plain = may_be_plain and data.startswith(PLAIN_TAG)
    return _PLAIN.decode(data[1:]) if is_plain else values.decode(data)


def _may_be_plain(kind: object) -> bool:
    return kind is float or _is_container(kind)


def _is_container(kind: object) -> bool:
    """Return whether an annotation is a container or a union, whose format is always JSON."""
    return (get_origin(kind) or kind) in (*_OPEN, Union, UnionType)


def _is_open(kind: object) -> bool:
    """Return whether an annotation is a container or a union with a part of any type."""
    if not _is_container(kind):
        return False
    return not get_args(kind) or any(map(_is_open, get_args(kind)))


def _has_outer_class(result: object, kind: Any) -> bool:
    """Return whether a result has the annotation's outer class, as dict for dict[str, Any]."""
    outer = get_origin(kind) or kind
    if outer in (Union, UnionType):
        return any(_has_outer_class(result, each) for each in get_args(kind) if _is_container(each))
    return outer is Any or (isinstance(result, outer) and not isinstance(result, str))
