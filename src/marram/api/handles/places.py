"""Refuses on(t) and on=t if `t` would write into another store or keyspace.

Two handles are on the same store if they have opened the same directory, or the same address. No
server is asked, so two different names of one server count as two stores.

Threading: any thread or task.
"""

from __future__ import annotations

from typing import Protocol, TypeGuard

from marram.errors import InvalidArgument
from marram.foundation.env.paths import resolved
from marram.foundation.env.resource import Resource


class Placed(Protocol):
    """A handle; see aio_operations.py."""

    @property
    def _resource(self) -> Resource: ...

    @property
    def _place(self) -> tuple[str, int]: ...


def check_place(on: object, db: Placed) -> None:
    """Raise InvalidArgument if a transaction, batch or handle does not write where `db` does."""
    other = on if _is_handle(on) else getattr(on, "_db", None)
    if other is db or not _is_handle(other):
        return
    (here, keyspace), (there, other_keyspace) = db._place, other._place
    if keyspace != other_keyspace or not is_same_store(here, there):
        raise InvalidArgument(
            f"the transaction or batch is on {there!r}, keyspace {other_keyspace}, but the dict, "
            f"view or queue is on {here!r}, keyspace {keyspace}. Begin the transaction or batch on "
            "the same handle"
        )


def is_same_store(here: str, there: str) -> bool:
    """Return whether two directories or addresses name one store. It may read symbolic links."""
    return here == there or resolved(here) == resolved(there)


def _is_handle(thing: object) -> TypeGuard[Placed]:
    return isinstance(getattr(thing, "_place", None), tuple)
