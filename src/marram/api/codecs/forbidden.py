"""Reads JSON with unknown fields into the classes of pydantic and msgspec that forbid those.

Neither library can be told to ignore unknown fields only where a class forbids them. So a value
that is refused is read again without these fields. pydantic's error says where they are. msgspec's
does not, so the value is compared with its type.

Threading: pure functions.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Callable
from functools import partial
from importlib import import_module
from itertools import cycle
from typing import Any, Final

from marram.api.codecs.declared import with_newest
from marram.foundation.native.json_text import loads

_PYDANTICS_REFUSALS: Final = ("extra_forbidden", "unexpected_keyword_argument")


def ignoring_unknown(kind: Any, decode: Callable[[bytes], Any]) -> Callable[[bytes], Any]:
    """Wrap the decode() of a declared type, so that no unknown field makes it raise."""
    return partial(_decode, kind, decode)


def _decode(kind: Any, decode: Callable[[bytes], Any], data: bytes) -> Any:
    while True:
        try:
            return decode(data)
        except ValueError as error:
            library = type(error).__module__.partition(".")[0]
            whole = loads(data)
            if library == "pydantic_core":
                unknown = _named_by_pydantic(error, whole)
            elif library == "msgspec":
                info = import_module("msgspec.inspect").type_info(with_newest(kind))
                unknown = _lacked_by_structs(info, whole)
            else:
                unknown = []
            if not unknown:
                raise
        for node, name in unknown:
            node.pop(name, None)
        data = json.dumps(whole).encode()


def _named_by_pydantic(error: Any, whole: Any) -> list[tuple[dict[str, Any], str]]:
    """Return the fields that a ValidationError refuses most often, each with its JSON object.

    Each member of a union refuses the fields of the other members too. Only a field that all of
    them refuse is unknown.
    """
    nodes: dict[int, dict[str, Any]] = {}
    counts: Counter[tuple[int, str]] = Counter()
    for each in error.errors():
        if each["type"] in _PYDANTICS_REFUSALS:
            *path, name = each["loc"]
            if (node := _object_at(whole, path, name)) is not None:
                nodes[id(node)] = node
                counts[id(node), name] += 1
    most = max(counts.values(), default=0)
    return [(nodes[at], name) for (at, name), count in counts.items() if count == most]


def _object_at(node: Any, path: list[Any], name: str) -> dict[str, Any] | None:
    """Follow a path of pydantic's to an object that has `name`. Skip the labels of unions."""
    if not path:
        return node if isinstance(node, dict) and name in node else None
    places = node if isinstance(node, dict) else range(len(node) if isinstance(node, list) else 0)
    found = _object_at(node[path[0]], path[1:], name) if path[0] in places else None
    return _object_at(node, path[1:], name) if found is None else found


def _lacked_by_structs(info: Any, node: Any) -> list[tuple[dict[str, Any], str]]:
    """Return the unknown fields of msgspec's structs, each with its JSON object.

    info: the type of `node`, from msgspec.inspect.
    """
    unknown = []
    parts: list[tuple[Any, Any]] = []
    tag_field = getattr(info, "tag_field", None)
    if hasattr(info, "types"):
        parts = [(member, node) for member in info.types]
    elif hasattr(info, "type"):
        parts = [(info.type, node)]
    elif isinstance(node, list):
        items = getattr(info, "item_types", None) or [getattr(info, "item_type", None)]
        parts = list(zip(cycle(items), node))
    elif isinstance(node, dict) and hasattr(info, "value_type"):
        parts = [(info.value_type, item) for item in node.values()]
    elif isinstance(node, dict) and (not tag_field or node.get(tag_field, info.tag) == info.tag):
        fields = {each.encode_name: each.type for each in getattr(info, "fields", ())}
        parts = [(fields[name], item) for name, item in node.items() if name in fields]
        if getattr(info, "forbid_unknown_fields", False) and not info.array_like:
            unknown = [(node, name) for name in node if name not in fields and name != tag_field]
    return unknown + [each for part in parts for each in _lacked_by_structs(*part)]
