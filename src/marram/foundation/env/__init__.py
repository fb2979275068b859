"""All access to the operating system: files, locks, clocks, randomness, threads and processes.

    api.py            the Env interface, and what every implementation promises
    runtime.py        the threads and clocks that all systems have in common
    posix.py          the implementation for Linux and macOS
    linux.py          what Linux does in its own way
    macos.py          the same for macOS. A port to another system begins with such a file
    windows/          the same for Windows, with its own Env, sockets and processes
    current.py        `system`: one of these three
    file.py           an open file of the real Env
    wrappers.py       base classes for a File or an Env that changes a few methods of another
    skipping.py       the real Env with clocks that a test sets forward
    children.py       its child processes
    supervised.py     child processes that run a program's code, and end with their parent
    stop_signals.py   when a second signal is a second request to stop
    ticks.py          its monotonic clock
    paths.py          `~` and URLs in the paths that people write
    password_file.py  a password that is kept in a file
    host_port.py      HOST:PORT as text
    installation.py   the command that installs an extra
    limits.py         how many more files the process may open
    control_group.py  how much memory its control groups have left
    descriptors.py    keeping files and sockets off the numbers of the standard streams
    heap.py           giving free memory back to the kernel
    tcp.py            the options of TCP sockets
    file_users.py     which user new files belong to
    forks.py          noticing a fork, and resetting what the child has inherited
    green.py          threads and waits under gevent and eventlet
    uninterrupted.py  running a call where signal handlers cannot interrupt it
    deferred_signals.py  the same for a brief call, without a second thread
    long_work.py      holding a lock during long work, so that a finalizer cannot deadlock on it
    brief_lock.py     a lock for brief work, on which a finalizer cannot deadlock either
    alarms.py         telling a signal handler's TimeoutError from a failure of the system
    resource.py       close() as a state, for every kind of handle
    layout.py         the file names in a store's directory, and the switch between generations
    own_writes.py     marks a replica's log whose end may not have come from the primary
    lock.py           the lock that gives a directory one owner
    sync_note.py      the note in LOCK that says how far the log has been synced
    processes.py      lock files, local sockets and detached processes, for shared directories
    posix_processes.py  these on Linux and macOS
    greeting.py       how both ends of a connection prove their user, without Unix sockets
    polling.py        waits for descriptors, also under gevent and eventlet
    presence.py       whether any process still uses a shared directory
    watch_files.py    how far the open watches of those processes have read the log
    links.py          a short, plain path to any directory, for URLs of Unix sockets
    key_versions.py   counters in shared memory that show other processes when a key has changed
    shared_values.py  values in shared memory, which those processes read without a message
    kernel.py         two Linux services for shared directories: robust futexes and inotify

Importing posix.py fails on an unknown system, where a store can still run on another Env
(marram.testing). So posix.py is loaded on first use, and the modules that a store or a node imports
need nothing from the system at import time.

The tests have two more implementations: tests/simulated/disk.py, a disk that can lose power, and
tests/simulated/faulty.py, which injects errors.

Threading: posix_env() from any thread; each file says what holds for it.
"""

from __future__ import annotations

from functools import cache
from typing import TYPE_CHECKING, Any

from marram.foundation.env.api import Env, File, LockedDirectory, Task

if TYPE_CHECKING:
    from marram.foundation.env.posix import PosixEnv

__all__ = ["Env", "File", "LockedDirectory", "PosixEnv", "Task", "new_env", "posix_env"]


@cache
def posix_env() -> Env:
    """The real env, also on Windows: the default for code that was not given one."""
    from marram.foundation.env.current import system

    if TYPE_CHECKING or system.IS_POSIX:
        from marram.foundation.env.posix import posix_env as default_env
    else:
        from marram.foundation.env.windows.env import default_env

    return default_env()


def new_env() -> Env:
    """Return a new real Env, with its own record of failed threads."""
    return type(posix_env())()


# Hide __getattr__ from type checkers, which would otherwise accept any name.
if not TYPE_CHECKING:

    def __getattr__(name: str) -> Any:
        if name != "PosixEnv":
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        from marram.foundation.env import posix

        return getattr(posix, name)
