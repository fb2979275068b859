"""Loads the client of a background owner, which a process that stays alone never needs.

The open() or the first call that finds the store in another process loads it. The store may move at
any time, so it is loaded earlier where that call must not import:

* Before a thread of marram's uses a handle, as it does to renew a lease (rule
  threads-import-nothing).
* Before a fork. A pool's first child moves the store, so its parent's threads import the client
  just when the next child is forked, which would wait for that import for ever. The children also
  need not import it one by one, perhaps after they have given up the right to read its files.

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
    if thread in _importing:  # Python makes other threads wait, but gives this one half a module
        raise Reentered(
            "a signal handler or a finalizer has called the store while the interrupted call was "
            "loading marram's client: call it again after that one has returned"
        )
    try:
        _importing.add(thread)
        import_module("marram.api.client.direct")
    finally:
        _importing.discard(thread)


def _load_for_child() -> None:
    with suppress(Exception):  # the child's first call reports it
        load_client()


before_fork(_load_for_child)
