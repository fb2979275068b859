"""What programs build on a store again and again, over the methods that every handle has.

    methods.py      what asynchronous handles get of it
    blocking.py     the same for threads, with its locks, queues and jobs: made from the others
    handles.py      how a step is written once, and runs on both
    counting.py     the integers of increment()
    running.py      run(): a transaction, tried again on Conflict
    lock.py         lock(): one holder at a time; leases.py: keys that stay while their owner lives
    queue.py        queue(): who gets which job; jobs.py: how one ends; places.py: where they are
    memo.py         memoize(): functions' results, computed once
    typed.py        typed(): views with typed keys and values
    keys.py         their keys, in order; codecs.py: their values; shapes.py: dataclasses as JSON
    pairs.py        items() and values() of stores and typed views

Opening a store imports the first four at most, and the last one; the others are imported when they
are used.
"""
