"""Recipes: locks, job queues, memoization and typed views, built on the methods of any handle.

A recipe uses only keys, TTLs, transactions and the change feed, so it works in the same way on an
embedded store, a server and a cluster. Locks, queues and memoization are written once, as
coroutines, and coroutines.py lets threads run them without an event loop.

Building blocks
    coroutines.py   runs one coroutine on both blocking and asynchronous handles
    retry.py        run(): a transaction that is retried after a conflict
    aio_retry.py    its signature for asyncio
    stepping.py     runs a step of a lock or a queue, next to the store or in a transaction
    leases.py       keeps a key with a TTL alive while its owner lives
    warning.py      warnings that point at the program's own line

Locks, queues and memoization
    lock_keys.py    the keys of locks, and the sweep that deletes those of unused names
    aio_lock.py     lock(): a fair lock with fencing tokens
    queue_keys.py   the ids of new jobs, and the names of workers
    aio_queue.py    queue(): adds jobs and hands them to workers
    aio_jobs.py     completes or retries a job that was taken
    entries.py      lists a queue's jobs
    lock.py         Lock, for threads
    queue.py        Queue and Job, for threads
    memo.py         memoize(): caches the results of functions
    memo_claims.py  computes each result once
    memo_keys.py    the key of a call
    memo_identity.py  what all keys of a function have in common
    memo_bound.py   the values that are bound into a function, such as its closure
    memo_forms.py   the canonical form of a value, which keys are hashed from
    memo_layers.py  the decorators, partials and methods around a function

Typed views
    typed_base.py   what a view contains; encodes arguments and decodes results
    aio_typed.py    typed(): a view with typed keys and values, for asyncio
    typed.py        the same for threads, as a mapping
    aio_typed_methods.py  most methods of both
    typed_methods.py      its generated twin for threads
    aio_typed_scans.py    their scans, which leave out marram's own keys
    typed_scans.py        its generated twin for threads
    typed_watch.py  the change feed of a view
    sampling.py     the random choice of sample()
    keys.py         order-preserving encodings of keys
    columns.py      the inner loops of scans; compiled
    objects.py      what those take from Python's C API
    codec.py        Codec, the type of them all
    codecs.py       encodings of values
    codec_checks.py  refuses an encoding that has lost data
    shapes.py       converts dataclasses to and from JSON
    arrays.py       the encoding of numpy arrays
    plain.py        the codec "plain": Python's data, exactly, without pickle
    plain_bytes.py  its bytes; compiled
    plain_classes.py  the classes that a program adds to it

blocking.py and coded.py only have the names under which earlier releases pickled some classes.

Opening a store imports at most retry.py, coroutines.py and leases.py. The other modules are
imported on first use.
"""
