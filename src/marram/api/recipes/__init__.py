"""What locks, queues and memoization are built from, on the methods of any handle.

These features use only keys, TTLs, transactions and the change feed, so they work in the same way
on an embedded store, a server and a cluster. Each is written once, as coroutines, and coroutines.py
lets threads run them without an event loop.

    coroutines.py   runs one coroutine on both blocking and asynchronous handles
    retry.py        run(): a transaction that is retried after a conflict
    aio_retry.py    its signature for asyncio
    once.py         run(once=name): a transaction that takes effect once
    exclusive.py    run(exclusive=True) on a store without a write lock
    stepping.py     runs a step of a lock or a queue, next to the store or in a transaction
    leases.py       keeps a key with a TTL alive while its owner lives
    clean_ups.py    gives jobs, locks and claims back in spite of further cancellations
    sleepers.py     a waiter that another thread or task wakes
    passing.py      the errors of a store that pass by themselves

Opening a store imports at most retry.py, coroutines.py and leases.py.
"""
