"""What all handles share, whether the store is in this process or on a server.

Each method, once:

    aio_operations.py       the methods on keys, and the primitives that a back end implements
    operations.py           its generated twin for threads
    aio_readers.py          the batch, the snapshot and the transaction, over a back end's Reader
    readers.py              its generated twin for threads
    operators.py            db[key], `key in db`, and the rest of the mapping protocol
    aio_operators.py        what asyncio has in their place

Their parts:

    writes.py               what batches and transactions collect
    bypasses.py             refuses a write inside a block that is not part of it
    beside.py               keeps a read beside a transaction from losing an update
    callers.py              whether a call comes from the thread, task or block of an earlier one
    places.py               refuses on(t) and on=t for a transaction of another store
    pending.py              how a transaction's scans show its own writes
    scans.py                the arguments and the iterators of scans
    pairs.py                items() and values()
    loading.py              load(): cuts any number of pairs into batches
    conditional.py          commit_if(): its arguments and its result
    counting.py             the integers of increment()
    acks.py                 the argument `acks`
    watch.py                the iterator that db.watch() returns
    aio_watch.py            the same iterator for asyncio
    awaitables.py           objects that can be awaited or entered
    job_steps.py            what a back end may offer queues
    copying.py              copy.copy() of collections and typed views
    hiding.py               keeps internal methods out of dir()

Hashes, lists, sets and sorted sets:

    keyed.py                their base
    element_calls.py        the Call behind each method
    aio_element_methods.py  the methods
    element_methods.py      its generated twin for threads
    elements.py             Hash, List, Set and SortedSet: Python's container protocols
    aio_elements.py         what asyncio has in their place
"""
