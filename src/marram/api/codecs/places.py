"""Finds the parts of a value, and the place of each part in the value's JSON.

pydantic and msgspec do not say which JSON has become which object, so that is told from the
outside: a field by its name, an item of a list by its index, and an item of a set by its scalar
fields. A part whose place cannot be told is left out, as after a serializer that restructures it.

Not here: what is done with the places (unknown.py, restoring.py).
Threading: pure functions.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Set
from typing import Any

from marram.api.codecs.declared import state_fields
from marram.api.codecs.differences import SCALARS, SEQUENCES, fields_of


def parts_of(value: object) -> dict[Any, object]:
    """Return the stored fields or the items of a value, by their name, key or index."""
    kind: type = type(value)
    if (fields := fields_of(value)) is not None:
        return fields | {name: getattr(value, name, None) for name in state_fields(kind)}
    if isinstance(value, Mapping):
        return dict(value)
    return dict(enumerate(value)) if isinstance(value, SEQUENCES) else {}


def without_root(value: object) -> object:
    """Return the root of a pydantic root model, which alone is in its JSON, or else `value`."""
    is_root_model = getattr(type(value), "__pydantic_root_model__", False)
    return without_root(vars(value)["root"]) if is_root_model else value


def places_of(value: object, parts: dict[Any, object], json: object) -> dict[Any, Any]:
    """Return the name or index in `json` of each of the value's `parts`.

    A field has a place even if `json` lacks it.
    """
    if not isinstance(json, dict | list):
        return {}
    if fields_of(value) is not None:
        if isinstance(json, dict):
            return dict(zip(parts, getattr(value, "__struct_encode_fields__", parts), strict=True))
        # A struct that is written as an array begins with its tag.
        tag = getattr(getattr(value, "__struct_config__", None), "tag", None)
        return {name: index for index, name in enumerate(parts, tag is not None)}
    if isinstance(value, Mapping) != isinstance(json, dict):
        return {}
    if isinstance(value, Set):
        return _places_in_set(parts, json)
    if isinstance(json, list):
        return {index: index for index in parts} if len(parts) == len(json) else {}
    if len(parts) == len(json) and not all(key in json for key in parts):
        # JSON has converted the keys to strings.
        return dict(zip(parts, json, strict=True))
    return {key: key for key in parts if key in json}


def has_place(json: Any, place: Any) -> bool:
    """Return whether a JSON object has this name, or an array this index."""
    return place in json if isinstance(json, dict) else place < len(json)


def with_json(value: object, json: Any) -> Iterator[tuple[object, Any, dict[Any, Any]]]:
    """Yield the value and each nested part, with its JSON object or array, and its places_of()."""
    pending = [(value, json)]
    for each, node in pending:
        if isinstance(node, dict | list):
            parts = parts_of(whole := without_root(each))
            places = places_of(whole, parts, node)
            pending += [(parts[key], node[at]) for key, at in places.items() if has_place(node, at)]
            yield whole, node, places


def _places_in_set(items: dict[Any, object], json: Any) -> dict[Any, Any]:
    """Return the index of each item whose scalar fields only one object in `json` has."""
    nodes = {index: node for index, node in enumerate(json) if isinstance(node, dict)}
    scalars: dict[Any, dict[str, object]] = {}
    for key, item in items.items() if nodes else ():
        parts = parts_of(item)
        places = places_of(item, parts, {}).items()
        scalars[key] = {at: parts[name] for name, at in places if type(parts[name]) in SCALARS}
    objects = [*scalars.values(), *nodes.values()]
    names = [name for name in next(iter(objects), ()) if all(name in each for each in objects)]
    indexes = defaultdict(list)
    for index, node in nodes.items():
        indexes[repr([node[name] for name in names])].append(index)
    found = {key: indexes[repr([each[name] for name in names])] for key, each in scalars.items()}
    return {key: matches[0] for key, matches in found.items() if len(matches) == 1}
