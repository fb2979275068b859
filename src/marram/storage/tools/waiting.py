"""The lock of a backup that a server extends at intervals, while operators read it.

A run of the server, a restore and a verification each hold that lock for a limited time. So they
wait for each other, although the lock of any other store fails at once (P5).

Not here: the lock itself (foundation/env/lock.py).
Threading: any thread.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Final

from marram.errors import Locked
from marram.foundation.env.api import Env
from marram.foundation.env.lock import DirectoryLock
from marram.storage.store.backup_end import is_scheduled

_logger = logging.getLogger("marram.backup")

WAIT_S: Final = 600
_POLL_S: Final = 0.1


def lock_backup(env: Env, path: str, check: Callable[[], None] = lambda: None) -> DirectoryLock:
    """Lock a closed store, without changing it. Wait up to WAIT_S if it is a scheduled backup.

    check: called while waiting; it may raise to give up. Raises Locked, OSError.
    """
    polls = 0
    while True:
        try:
            return DirectoryLock.acquire(env, path, write=False)
        except Locked as error:
            # Don't wait for a server, because it holds the lock until it is stopped.
            if not is_scheduled(path) or error.owner_address:
                raise
            user = f"pid {error.owner_pid}" if error.owner_pid else "another process"
            if polls * _POLL_S >= WAIT_S:
                raise Locked(
                    f"the backup {path} has been in use by {user} for {WAIT_S} s: let that finish, "
                    "or close the handle that reads it",
                    error.owner_pid,
                ) from None
            if not polls:
                _logger.warning("waiting for %s, which is using the backup %s", user, path)
        polls += 1
        env.wait(_POLL_S)
        check()
