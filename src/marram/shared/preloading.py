"""Loads the client of a background owner, which a process that stays alone never needs.

The open() or the first call that finds the store in another process loads it. The store may move at
any time, so it is loaded earlier where that call must not import:

* Before a thread of marram's uses a handle, as it does to renew a lease (rule
  threads-import-nothing).
* Before a fork. Each child is a client. It would import all of this again, or wait for ever for an
  import that another thread of its parent had begun.

Threading: the caller's thread.
"""

from __future__ import annotations

from contextlib import suppress
from functools import cache
from importlib import import_module

from marram.foundation.env.forks import before_fork


@cache
def load_client() -> None:
    """Import the client. Raises ImportError (rule one-release-per-process)."""
    import_module("marram.api.client.direct")


def _load_for_child() -> None:
    with suppress(ImportError, OSError):  # the child's first call reports it
        load_client()


before_fork(_load_for_child)
