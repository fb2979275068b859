"""The write path: adds each batch to a commit group (commit/), and applies it to the map.

writer.py        numbers a batch, and applies it to the map
write_lock.py    keeps other writers out during an exclusive transaction
invalidation.py  invalidates the caches of processes that share the directory
frames.py        checks the frames that come from a primary
"""
