"""Call: a method of the API as commands out and a value in.

Owns the shape alone: who makes calls, and who runs them, is the embedded store's and the client's.

Threading: immutable values.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Generic, NamedTuple, TypeVar

from marram.foundation.protocol.replies import Reply

T = TypeVar("T")


class Call(NamedTuple, Generic[T]):
    """Commands that are sent together, and how their replies become a value.

    read: takes as many replies as there are commands; raises what they mean.
    writes: whether sending it twice may differ from once, so that a broken one is in doubt.
    patient: it may take long; no time limit.
    key: of which the group has to answer, where several share the keys; None: any.
    """

    commands: Sequence[Sequence[bytes]]
    read: Callable[[list[Reply]], T]
    writes: bool = False
    patient: bool = False
    key: bytes | None = None
