"""What programs call: the handles that marram.open() and marram.connect() return.

handles/       every method on keys, once; the batch, the snapshot and the transaction; collections
recipes/       locks, queues, memoization and typed views, built on those methods
workers/       Worker and AsyncWorker, which run the jobs of queues
aio_handle.py  AsyncHandle, the public class that has both
handle.py      Handle, its twin for threads
embedded/      the back end for a store in this process
client/        the back end for a server or a cluster

A module whose first line says so is generated from its twin aio_NAME.py, by tools/generate.py.
"""
