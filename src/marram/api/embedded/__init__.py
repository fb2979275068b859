"""The API of a store in this process.

db.py is what `marram.open` returns, points.py its single-key methods; then snapshot.py and
transaction.py. mapping.py has db[key] and its like for all of these, and for clients.

elements.py has the hashes, lists, sets and sorted sets, element_calls.py what their methods ask,
and handlers.py who answers that; element_methods.py is made from element_calls.py.

aio.py is the same for asyncio, by a thread (worker.py); aio_views.py has the batch, snapshot and
transaction of every asyncio handle.
"""
