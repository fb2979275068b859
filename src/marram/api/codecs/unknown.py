"""Carries the stored fields that a class does not know through edit() and update().

During a rolling deploy, an old class edits values that a newer class has written. Its objects have
no attribute for the newer fields, so these are noted beside the objects, and stored again.

* An object keeps its unknown fields wherever the program's function moves it.
* A new object of the same class takes the fields of the object whose place it takes, as after
  dataclasses.replace(). In a list, the place is that of an equal item, or else the same index if
  the list has kept its length and order.
* The unknown fields never change what the editing class reads. A stored name that would, such as an
  alias or a name that a validator converts, is known to that class, and is not carried.

Not here: how "plain" finds and stores unknown fields (plain.py).
Threading: each object by one thread or task.
"""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Callable, Mapping, Set
from typing import Any, TypeVar

from marram.api.codecs.codec import Codec
from marram.api.codecs.differences import SCALARS, are_equal, fields_of
from marram.api.codecs.places import parts_of, with_json
from marram.foundation.env.alarms import ignoring
from marram.foundation.native.json_text import loads

T = TypeVar("T")

Fields = dict[Any, Any]
"""The unknown fields of one object, as they are stored: by name, or by index in an array."""
_Parts = dict[int, tuple[object, dict[Any, object]]]


class UnknownFields:
    """The unknown fields in a value that has just been decoded. found: each object with its own."""

    def __init__(self, value: object, found: list[tuple[object, Fields]]) -> None:
        # Keep the objects alive, or a new object could get the id() of an old one.
        self._value, self._found = value, found
        self._old = _all_parts(value)

    def after_change(self, value: object) -> dict[int, Fields]:
        """Return the unknown fields for the objects in the changed value, by their id()."""
        fields = {id(each): unknown for each, unknown in self._found}
        new, pending, seen = _all_parts(value), [(value, self._value)], set()
        for part, former in pending:
            if id(part) in seen or id(part) not in new:
                continue
            seen.add(id(part))
            if id(part) in self._old:
                before = self._old[id(part)][1]
            elif id(former) in self._old and id(former) not in new and _are_alike(part, former):
                before = self._old[id(former)][1]
                if id(former) in fields:
                    fields[id(part)] = fields[id(former)]
            else:
                before = {}
            parts = new[id(part)][1]
            if not isinstance(part, Mapping) and fields_of(part) is None:
                before = _formers(before, parts, is_ordered=not isinstance(part, Set))
            pending += [(each, before.get(place)) for place, each in parts.items()]
        return fields


def keeping_unknown(codec: Codec[T], dump: Callable[[T], bytes], value: T, data: bytes) -> Codec[T]:
    """Return a codec that adds the unknown fields in `data`, the JSON that `value` was read from.

    dump: returns a value's JSON without any checks.
    """
    # HOT: most values were written by the same class. But dump() may refuse a field's default.
    with ignoring(Exception):
        if dump(value) == data:
            return codec
    nodes = with_json(value, loads(data))
    found = [(each[0], fields) for each in nodes if (fields := _unplaced(*each))]
    if not found:
        return codec
    unknown = UnknownFields(value, found)

    def encode(changed: T) -> bytes:
        known = codec.encode(changed)
        fields, expected = unknown.after_change(changed), dump(codec.decode(known))

        def merged(names: list[object]) -> bytes | None:
            text = _with_fields(changed, known, fields, set(names))
            # A validator may raise any exception.
            with ignoring(Exception):
                return text if dump(codec.decode(text)) == expected else None
            return None

        names = [*{name: None for each in fields.values() for name in each}]
        if (whole := merged(names)) is not None:
            return whole
        kept: list[object] = []
        for name in names:
            if merged([*kept, name]):
                kept.append(name)
        return merged(kept) or known

    return Codec(encode, codec.decode)


def _all_parts(value: object) -> _Parts:
    """Return the value and each nested part except scalars, with its own parts, by its id()."""
    found: _Parts = {}
    pending = [value]
    for part in pending:
        if type(part) not in SCALARS and id(part) not in found:
            found[id(part)] = part, (parts := parts_of(part))
            pending += parts.values()
    return found


def _are_alike(one: object, other: object) -> bool:
    """Return whether both are of one class, or both are containers."""
    return type(one) is type(other) or (fields_of(one) is None and fields_of(other) is None)


def _formers(old: dict[Any, object], new: dict[Any, object], *, is_ordered: bool) -> Fields:
    """Return the old item whose place each item of a list or a set has taken, by the new index."""
    indexes = {id(item): index for index, item in old.items()}
    found = {at: indexes[id(item)] for at, item in new.items() if id(item) in indexes}
    # Group the other old items by repr(), because comparing all pairs would take quadratic time.
    gone = defaultdict(list)
    for index in sorted(old.keys() - found.values()):
        gone[repr(old[index])].append(index)
    for at in sorted(new.keys() - found.keys()):
        if (alike := gone.get(repr(new[at]))) and are_equal(old[alike[0]], new[at]):
            found[at] = alike.pop(0)
    if is_ordered and len(old) == len(new) and all(at == index for at, index in found.items()):
        return old
    return {at: old[index] for at, index in found.items()}


def _unplaced(part: object, node: Any, places: dict[Any, Any]) -> Fields:
    """Return the members of a JSON object, or the last items of an array, that `part` lacks."""
    if isinstance(node, list):
        end = max(places.values(), default=-1) + 1
        return {} if fields_of(part) is None else dict(enumerate(node[end:], end))
    if fields_of(part) is None and not isinstance(part, Mapping):
        return {}
    placed = set(places.values())
    return {name: item for name, item in node.items() if name not in placed}


def _with_fields(value: object, known: bytes, fields: dict[int, Fields], names: set[Any]) -> bytes:
    """Return `known`, the JSON of `value`, with those unknown fields that have one of `names`."""
    whole = loads(known)
    for part, node, _ in with_json(value, whole):
        for name, item in fields.get(id(part), {}).items():
            if name not in names:
                continue
            if isinstance(node, dict) and isinstance(name, str):
                node.setdefault(name, item)
            elif isinstance(node, list) and name == len(node):
                node.append(item)
    # A lone surrogate becomes the escape that it was read from.
    text = json.dumps(whole, ensure_ascii=False, separators=(",", ":"))
    return text.encode(errors="backslashreplace")
