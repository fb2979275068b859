"""Imports the client modules lazily, because a process that stays alone never needs them.

Normally they are imported by open(), or by the first call that finds the store in another process.
But the store may move at any time, so they are imported earlier in two cases:

* Before one of marram's threads uses a handle, for example to renew a lease (rule
  threads-import-nothing).
* Before a fork. A pool's first child makes the store move, so the parent's threads would be
  importing the client just when the next child is forked. That child would wait for the import lock
  for ever. This also spares each child the import, which might fail after dropping privileges.

Threading: the caller's thread.
"""

from __future__ import annotations

from contextlib import suppress
from functools import cache
from importlib import import_module
from threading import get_ident
from typing import Final

from marram.errors import Reentered
from marram.foundation.env.forks import before_fork

_importing: Final[set[int]] = set()  # the threads that are in load_client()


@cache
def load_client() -> None:
    """Import the client. Raises ImportError (rule one-release-per-process), and Reentered."""
    thread = get_ident()
    # Refuse a reentrant call. Python makes other threads wait for an import, but would give this
    # thread a half-initialized module.
    if thread in _importing:
        raise Reentered(
            "a signal handler or a finalizer has called the store while the interrupted call was "
            "loading marram's client: call the store again after the interrupted call has returned"
        )
    try:
        _importing.add(thread)
        import_module("marram.api.client.direct")
    finally:
        _importing.discard(thread)


def _load_for_child() -> None:
    # If the import fails, the child's first call tries again and reports the error.
    with suppress(Exception):
        load_client()


before_fork(_load_for_child)
