"""Checks that a value survives encoding and decoding, so that a write that loses data is refused.

Rule every-difference-counts: a value is read back, and each difference (differences.py) raises
ValueError, unless it is one of these conversions:

* A part that is not of its field's declared class comes back as that class, as a dict that was
  given for a struct does.
* An object of a subclass comes back as the declared class, and a tuple in a Sequence as a list.
* An enum's member comes back as its value, in a model with use_enum_values.
* The program's own serializer rounds the fraction of a number, or of a time's second.

The value that was read back must survive a second round trip unchanged.

Not here: what shapes.py and plain.py check while they encode, and the depth (nesting.py).
Threading: pure functions.
"""

from __future__ import annotations

import json
import re
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Set
from contextlib import suppress
from dataclasses import MISSING
from datetime import timedelta
from enum import Enum
from math import isfinite
from numbers import Number
from types import NoneType
from typing import Any, Final

from marram.api.codecs.codec import Codec
from marram.api.codecs.declared import unread_fields
from marram.api.codecs.differences import (
    CONTAINERS,
    KEY,
    SCALARS,
    Part,
    are_equal,
    differences,
    fields_of,
    unread_differences,
)
from marram.api.codecs.expected import Expected
from marram.api.codecs.nesting import check_decoded_depth
from marram.foundation.native.json_text import dumps

_CONVERTED_NAME: Final = re.compile(r'"(?:[-0-9][-+.e0-9]*|true|false|null)":')
"""Matches a JSON name that the json module may have converted from a number, a bool or None."""
_STARS: Final = "**********"
_JSON: Final = (bool, float, int, str, NoneType, list, dict)
_UNREADABLE: Final = (ValueError, TypeError, LookupError, AttributeError)
_NO_FIELD: Final = "because the declared class has no such field: add it, or drop the key"
_NOT_KEPT: Final = "because JSON or a serializer does not keep it: convert it first"
_NO_TYPE: Final = (
    "because no type is declared for it, or a serializer changes it: convert it first, or declare "
    "its type"
)
_MASKED: Final = (
    "because a secret is stored as stars: reveal it in a field_serializer, or exclude the field"
)
_RUNS_AGAIN: Final = (
    "because each read runs validators, setters and constructors again. Move that code to a "
    "function that creates the object"
)


class Changed(ValueError):
    """A part would be read back changed. The caller appends advice on a format that keeps it."""


def check_json(text: str) -> None:
    """Raise ValueError if the json module has converted two keys of a dict to the same name."""
    # HOT: for a small dict, this search takes a third of the time of walking the value.
    if _CONVERTED_NAME.search(text):
        _check_names(text)


def check_msgpack(
    data: bytes, encode: Callable[[Any], bytes], decode: Callable[[bytes], Any]
) -> None:
    """Raise ValueError if a value is too deep, or two keys collide, as a UUID and its text do."""
    check_decoded_depth(found := _read_back(data, decode))
    if len(encode(found)) < len(data):
        raise ValueError("two keys of a dict would become the same string: use keys of one type")


def changed_by_json(value: object) -> Part | None:
    """Return a part that the json module would convert to an unequal one, such as a tuple.

    Raises TypeError or ValueError if that module refuses the value.
    """
    if type(value) in SCALARS or dumps(value) is not None:
        return None
    found = json.loads(json.dumps(value))
    return None if are_equal(value, found) else next(differences(Part(value, found)), None)


def check_stored(value: object, data: bytes, codec: Codec[Any], kind: object) -> None:
    """Decode `data`, the JSON of `value`, and compare the result with `value`. Raises Changed.

    `kind` is the value's declared type.
    """
    found = again = _read_back(data, codec.decode)
    if not (changes := [*differences(Part(value, found))]):
        return
    _check_names(data.decode())
    rewritten = b""
    with suppress(*_UNREADABLE):
        if (rewritten := codec.encode(found)) != data:
            again = codec.decode(rewritten)
    for part in changes:
        if part.is_unread:
            raise _unread(part)
        if isinstance(part.given, Iterator):
            raise Changed(f"{part.path} is an iterator, which a write uses up: declare a list")
        # If a validator had rounded the part, its JSON would now differ. A set's order may differ.
        if _is_rounded(part) and Counter(rewritten) == Counter(data):
            continue
        if not _is_conversion(part, expected := _expected(part, kind)):
            cause = _cause_of(part, expected) or (_NOT_KEPT if again is found else _RUNS_AGAIN)
            raise _changed(part, cause)
    if again is not found:
        check_unchanged(found, again)


def check_unchanged(value: object, again: object) -> None:
    """Raise Changed if `again`, which was rebuilt from the fields of `value`, differs from it."""
    for part in differences(Part(value, again)):
        raise _unread(part) if part.is_unread else _changed(part, _RUNS_AGAIN)


def check_keys(value: object, converted: object) -> None:
    """Raise Changed if msgspec has dropped a dict's key while converting the dict to a class."""
    for part in () if converted is value else differences(Part(value, converted)):
        if part.found is MISSING:
            raise _changed(part, _NO_FIELD)


def check_unread(value: object, found: object) -> None:
    """Raise Changed if an attribute that __init__() does not take differs in the copy `found`."""
    for part in unread_differences(Part(value, found)):
        raise _unread(part)


# -- what a write may change -----------------------------------------------------------------------


def _expected(part: Part, kind: object) -> Expected:
    """Return the types that the value's declared type `kind` allows for this part."""
    if part.whole is None:
        return Expected([kind])
    outer = _expected(part.whole, kind)
    return outer.of_keys() if part.place is KEY else outer.of_part(part.whole.found, part.place)


def _is_conversion(part: Part, expected: Expected) -> bool:
    """Return whether a part has only changed its class, as rule every-difference-counts allows.

    The parts nested in it are checked separately.
    """
    given, found, kinds = part.given, part.found, {type(part.given), type(part.found)}
    was, becomes = expected.classes_of(given), expected.classes_of(found)
    if len(kinds) == 1 or found is MISSING:
        return False
    if not becomes:
        configs = (getattr(each.found, "model_config", {}) for each in _wholes(part))
        is_member = bool(was) and isinstance(given, Enum)
        return is_member and any(each.get("use_enum_values") for each in configs)
    if was:
        is_alike = _has_parts(given) or (
            isinstance(given, type(found)) and str(given) == str(found)
        )
        return was <= becomes and type(given) not in was and is_alike
    if hasattr(given, "get_secret_value"):
        return not _is_masked(given, found)
    if isinstance(given, Enum) and isinstance(found, Enum):
        return given.name == found.name
    if isinstance(given, Number) and isinstance(found, Number | None):
        return False
    # pydantic accepts any object with a __dict__ as a model, so require a field in common.
    if (fields := fields_of(found)) and not _has_parts(given):
        return any(hasattr(given, name) for name in fields)
    if kinds.issubset(_JSON):
        return part.place is KEY
    return kinds != {str, bytes}


def _is_rounded(part: Part) -> bool:
    if type(part.given) is not type(part.found):
        return False
    # Subtracting fails for other types, and if only one of two times has a zone.
    with suppress(TypeError, ArithmeticError):
        loss = abs(part.given - part.found)
        return bool(loss < (timedelta(seconds=1) if isinstance(loss, timedelta) else 1))
    return False


# -- messages --------------------------------------------------------------------------------------


def _cause_of(part: Part, expected: Expected) -> str:
    """Return the likely cause of a difference and its remedy; "" if no known cause fits."""
    given, found, whole = part.given, part.found, part.whole or part
    was, becomes = expected.classes_of(given), expected.classes_of(found)
    if _is_read_from_another(whole.given, part.place):
        return "because it has an alias that is another field's name: rename that field"
    if (
        isinstance(given, float)
        and (found is None or isinstance(whole.found, Set))
        and not isfinite(given)
    ):
        return "because JSON has only finite numbers: use None"
    if found is MISSING:
        if isinstance(whole.given, Mapping):
            # If the key is declared, a serializer may have left it out on purpose.
            return _NO_FIELD if expected.is_undeclared else ""
        is_subclass = fields_of(whole.given) and type(whole.given) is not type(whole.found)
        return "because its class is not declared: name it, as in a union" if is_subclass else ""
    if hasattr(given, "get_secret_value") and _is_masked(given, found):
        return _MASKED
    if was and becomes and was != becomes and (found is not None or _is_null(given)):
        return (
            "because JSON does not tell these members of a union apart: declare one, or give each "
            "class a Literal field"
        )
    if becomes and not was:
        return "because its field declares another type: give that type"
    if was and not becomes and found is not None:
        return "because its field is not validated: use a model that validates it"
    return "" if was or type(given) is type(found) else _NO_TYPE


def _changed(part: Part, cause: str) -> Changed:
    if part.found is MISSING:
        return Changed(f"{part.path} would be lost, {cause}")
    change = f"from {part.given!r:.100} to {part.found!r:.100}"
    return Changed(f"{part.path} would come back changed {change}, {cause}")


def _unread(part: Part) -> Changed:
    kind: type = type(_wholes(part)[0].given)
    if part.place in unread_fields(kind):
        return _changed(
            part,
            "because it has init=False, and each read creates it again. Add compare=False if that "
            "is right, or let __init__() take it",
        )
    return _changed(
        part,
        "because it is not a field. Declare it as one, or make it a property, or begin its name "
        "with _ if it need not be stored",
    )


# -- private ---------------------------------------------------------------------------------------


def _wholes(part: Part) -> list[Part]:
    return [] if part.whole is None else [part.whole, *_wholes(part.whole)]


def _has_parts(value: object) -> bool:
    return isinstance(value, CONTAINERS) or fields_of(value) is not None


def _read_back(data: bytes, decode: Callable[[bytes], Any]) -> Any:
    try:
        return decode(data)
    except _UNREADABLE as error:
        raise Changed(
            f"the stored value could not be read back ({error}). Correct the value, or the "
            "__post_init__() or validator that each read runs again"
        ) from error


def _check_object(members: list[tuple[str, Any]]) -> None:
    if len(dict(members)) < len(members):
        ((name, _),) = Counter(name for name, _ in members).most_common(1)
        raise ValueError(
            f'two keys of a dict would both become "{name}", because the keys of JSON are strings: '
            'use str for keys, or the format "plain"'
        )


_check_names: Final = json.JSONDecoder(object_pairs_hook=_check_object).decode


def _is_null(value: object) -> bool:
    """Return whether an enum's member or a root model is null in JSON, without any serializer."""
    return getattr(value, "value" if isinstance(value, Enum) else "root", value) is None


def _is_masked(secret: Any, found: Any) -> bool:
    shown = found.get_secret_value() if hasattr(found, "get_secret_value") else found
    masks = [_STARS.encode()] if isinstance(shown, bytes) else [_STARS, str(secret)]
    return isinstance(shown, str | bytes) and shown in masks and shown != secret.get_secret_value()


def _is_read_from_another(model: Any, name: object) -> bool:
    """Return whether a field's alias is the name of another field, whose value it would get."""
    fields = getattr(type(model), "__pydantic_fields__", {})
    alias = fields[name].validation_alias if name in fields else None
    first = getattr(alias, "choices", [alias])[0]
    return isinstance(first, str) and first != name and first in fields
