"""Whether a store that is already running keeps data as safely as a caller of open() has asked.

Rule no-weaker-terms: a store's *terms* are the options that decide what it may lose: `durability`,
`interval_ms` and `eviction`. In a shared directory, a term that the caller leaves out means its
default, and weaker terms are refused. A server's options are its operator's choice, so at a URL
only the options that the caller gives are compared. That also holds in a directory, for the terms
that the operator has given to `marram serve`.

Not here: when a shared directory's terms are compared (connect.py).
Threading: pure functions.
"""

from __future__ import annotations

from collections.abc import Mapping
from math import inf
from typing import Any, Final

from marram.errors import InvalidArgument
from marram.foundation.options import DURABILITIES, Options, eviction_reach

DEFAULT_TERMS: Final[dict[str, Any]] = {
    name: getattr(Options, name) for name in ("durability", "interval_ms", "eviction")
}

ANY_TERMS: Final[dict[str, Any]] = {"durability": "none", "interval_ms": inf, "eviction": "lru"}
"""The weakest terms. The command line accepts them, and so does a handle that only reads."""

# A server reports these options. It does not report the next ones, so they can only be refused.
_REPORTED: Final = ("durability", "interval_ms", "max_bytes", "eviction")
_UNREPORTED: Final = ("max_key_bytes", "max_value_bytes", "evict_together")


def weaker_terms(running: Mapping[str, Any], needed: Mapping[str, Any]) -> dict[str, Any]:
    """Return the options in `running` that are weaker than `needed`.

    >>> weaker_terms({"durability": "none", "eviction": "lru", "max_bytes": 9}, DEFAULT_TERMS)
    {'durability': 'none', 'eviction': 'lru'}
    """
    terms, names = {**DEFAULT_TERMS, **running}, []
    if DURABILITIES.index(terms["durability"]) > DURABILITIES.index(needed["durability"]):
        names.append("durability")
    is_bounded = terms["durability"] == "interval" and needed["durability"] != "none"
    if is_bounded and terms["interval_ms"] > needed["interval_ms"]:
        names.append("interval_ms")
    # Without a limit, no policy evicts anything.
    has_limit = terms.get("max_bytes") or (
        terms.get("engine") != "lsm" and terms.get("memory_limit")
    )
    if has_limit and eviction_reach(terms["eviction"]) > eviction_reach(needed["eviction"]):
        names.append("eviction")
    return {name: terms[name] for name in names}


def asked_of_server(given: Mapping[str, Any]) -> dict[str, Any]:
    """Return those of a caller's options, parsed, that check_server() must compare.

    The other options only tune a store, and a server has its own. Raises InvalidArgument.
    """
    for name in _UNREPORTED:
        if name in given and given[name] != getattr(Options, name):
            raise not_for_url(name)
    asked = {name: given[name] for name in _REPORTED if name in given}
    if asked.get("durability") != "interval":
        asked.pop("interval_ms", None)
    # Every server gives at least this much.
    for name, least in ("durability", "none"), ("max_bytes", 0):
        if asked.get(name) == least:
            del asked[name]
    return asked


def check_server(asked: Mapping[str, Any], stats: Mapping[str, Any]) -> None:
    """Raise InvalidArgument unless a server with these stats() gives what was asked for."""
    limit = stats.get("eviction", {})
    found = {
        "durability": stats["durability"],
        "max_bytes": limit.get("max_bytes", 0),
        "eviction": limit.get("policy", "none"),
    }
    for name, value in asked.items():
        if name == "interval_ms":
            if found["durability"] != "sync" and value < DEFAULT_TERMS[name]:
                raise not_for_url(name)
        elif found[name] != value and (name, found[name]) != ("durability", "sync"):
            raise InvalidArgument(
                f"the server has {name}={found[name]!r}, not {value!r}: set that option at the "
                "server, or leave it out here to accept the server's"
            )


def not_for_url(name: str) -> InvalidArgument:
    """Return the error for an argument that would have no effect with a URL."""
    return InvalidArgument(
        f"{name} would have no effect with a URL, because a server has its own options: set it at "
        f"the server, as in `marram serve --{name.replace('_', '-')}`, and leave it out here"
    )
