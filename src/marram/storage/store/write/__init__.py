"""The write path: from a batch to its committed position.

writer.py        numbers a batch, and applies it to the map
positions.py     how far batches have got: open, in flight, replicating, committed
group.py         a commit group: the batches that share a sync
uncommitted.py   the keys of groups that wait for replicas
group_commit.py  which thread writes and syncs the log
wait_queue.py    the threads that sleep until their batches are committed
write_lock.py    keeps other writers out during an exclusive transaction
invalidation.py  invalidates the caches of processes that share the directory
"""
