"""lock(): a fair lock with fencing tokens, on any handle.

    aio_lock.py  AsyncLock: waits for its turn, holds the lock and releases it
    lock.py      Lock, for threads
    lines.py     lets only one waiter of a handle wait at the store
    keys.py      the keys of locks, and the sweep that deletes those of unused names

Not here: the steps that change a lock's keys (commands/lock_steps.py). Servers run them, too.
"""
