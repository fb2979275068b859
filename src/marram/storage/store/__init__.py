"""The durable store: one directory, one owner, one order of batches.

Each file or folder imports only those that are listed after it.

What is done with an open store
    replica/            takes over a full copy, or rolls the log back
    read/               counts and the change feed
    catch_up.py         finishes the checkpoint and the compactions that are due at an opening
    clearing.py         empties a keyspace, except for what its locks need

Opening
    opening.py          opens a directory, and passes in its engine and eviction; start reading here
    backup_places.py    the folders that the store is backed up to, and how far each reaches
    backup_end.py       how far a backup reaches, whatever programs have appended to it
    creation.py         writes the first generation of a new store
    directory.py        creates and empties a store's directory
    earlier/            stores of earlier releases
    compression.py      the file that remembers how blocks are compressed

The store and its parts
    store.py            Store: builds the parts of an open store, and closes them
    access.py           its compiled half: positions, reads, snapshots and writes
    keyspace_reader.py  what command handlers read
    write/              the one way to change a store
    room/               whether a write may go in, and eviction
    checkpoint/         checkpoints and log files
    disk/               the disk space that is reserved for freeing space
    watches.py          whether a watch is open or may resume, and so needs each expiry
    expiry.py           deletes expired keys
    epochs.py           where the newest epochs have ended
    history.py          the logs that are kept for replicas and feeds, and reading them
    commit/             group commit, and how far batches have got
    recovery.py         from the files to a map
    clock.py            the clock that deadlines are measured by
    damage.py           remembers that one of its files is damaged
    flushed_logs.py     the old logs that stay after a flush at close()
    stats.py            the shapes of its statistics
"""
