"""Many processes, one directory: marram.open("data", shared=True).

A store can be open in only one process. A process that is alone in the directory opens the store
itself, and runs at embedded speed. When another process connects, the store moves to a background
owner: a server that needs no administration, and listens only on a Unix socket in the directory.
When one process is left, the store moves back to that process. The handles stay valid throughout.

These terms recur in this package:

    program    an application process, as opposed to a background owner or `marram serve`
    visitor    a process that connects while a program owns the store
    starter    the process that launches a background owner
    side       one of the two ways to run a call: embedded, or as a client of the owner
    presence   a shared file lock, by which a process shows that it still uses the directory

The modules:

    opening.py         marram.open() and open_async(): embedded, shared, or a server
    terms.py           whether a running store is as safe as open() has asked
    aio_forwarding.py  runs each call where the store is
    forwarding.py      its generated twin for threads
    handle.py          SharedDB, and its two sides
    key_methods.py     its frequent calls, compiled
    aio.py             AsyncSharedDB, and its two sides
    preloading.py      when the client of a background owner is loaded
    following.py       a watch that continues after a move
    backups.py         where a backup goes
    backup_plans.py    how the processes agree on `backup_to`, and which of them upload
    uploads.py         what a handle reports of those uploads
    sharing.py         where the store is, and when this process opens it
    local_host.py      a process that has the store: how it hands it over
    watcher.py         the one thread that waits for the visitors of all such directories
    moved_lock.py      an exclusive transaction that is open when the store moves
    waits.py           how long a call may wait for an owner
    owner.py           the background owner: how it starts, and when it exits
    connect.py         connects to the owner, and starts a background one if there is none
    containers.py      an owner that ends, or is paused, with its container
    takeover.py        `marram serve` on a shared directory: takes it over, or waits

Programs that speak Redis's protocol are always clients of a background owner:

    redis.py           marram.redis(), redis_async() and redis_url()
    redis_clients.py   redis-py's clients and connections on a directory
    keepalive.py       keeps an owner running for programs that have only a URL

Threading: nothing here.
"""

from __future__ import annotations
