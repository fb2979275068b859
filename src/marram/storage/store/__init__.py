"""The durable store: one directory, one owner, one order of batches.

    store.py           Store: opens the directory and puts the parts together; start reading here
    access.py          its compiled half: positions, reads, snapshots and writes

A write:

    writer.py          admits a batch, numbers it, and applies it to the map
    freeing.py         which batches free room, and so are admitted when the store is full
    positions.py       how far batches have got: open, in flight, replicating, committed
    group.py           a commit group: the batches that share a sync
    uncommitted.py     the keys of groups that wait for replicas
    group_commit.py    which thread writes and syncs the log
    wait_queue.py      the threads that sleep until their batches are committed
    write_lock.py      keeps other writers out during an exclusive transaction
    memory.py          the check for memory before a large write
    invalidation.py    invalidates the caches of processes that share the directory

A read, and time:

    view.py            what command handlers read
    counting.py        counts keys, without keeping writers waiting
    feed.py            the change feed
    clock.py           the clock that deadlines are measured by
    expiry.py          deletes expired keys
    eviction.py        deletes keys to stay within the memory limit
    key_usage.py       when and how often keys were used
    random_numbers.py  fast pseudo-random numbers

Checkpoints and opening:

    checkpointer.py    when a checkpoint is made, and how writers are held back for it
    catch_up.py        finishes the checkpoint and the compactions that are due at an opening
    generations.py     the steps from one checkpoint to the next
    log_files.py       syncing, switching and ending the current log
    retention.py       removes old logs
    disk_reserve.py    the file that holds disk space for deletions, checkpoints and compactions
    directory.py       creates and empties a store's directory
    compression.py     the file that remembers how blocks are compressed
    recovery.py        opening: from the files to a map
    upgrade.py         stores of earlier releases; formats_0_1.py has the formats of 0.1

What replication needs:

    history.py         the logs that are kept for replicas, and reading them
    frames.py          checks the frames that come from a primary
    install.py         takes over a full copy of another store
    rollback.py        undoes the end of the log
    diverged.py        saves the batches that a rollback undoes
"""
