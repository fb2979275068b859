"""What programs call: the handles that marram.open() and marram.connect() return.

handles/       every method on keys, once; the batch, the snapshot and the transaction; collections
codecs/        how Python's values become bytes, and come back
recipes/       what the features below are built from: retries, steps and leases
typed/         typed() and dict(): a mapping of typed keys and values
memo/          memoize(): a cache of a function's results
queues/        queue(): jobs, and the workers that run them
locks/         lock(): a fair lock with fencing tokens
aio_handle.py  AsyncHandle, the public class that has all of these
handle.py      Handle, its twin for threads
embedded/      the back end for a store in this process
client/        the back end for a server or a cluster

The four features do not import each other, and each is imported on first use.
A module whose first line says so is generated from its twin aio_NAME.py, by tools/generate.py.
"""
