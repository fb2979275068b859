"""The durable store: one directory, one owner, one order of batches.

opening.py      opens a directory, and passes in its engine and eviction; start reading here
store.py        Store: builds the parts of an open store, and closes them
access.py       its compiled half: positions, reads, snapshots and writes
write/          the write path and group commit
read/           readers, counts and the change feed
clock.py        the clock that deadlines are measured by
removal/        expiry and eviction
room/           whether a write may go in: the memory limit, and room on the disk
checkpoint/     checkpoints and log files
recovery.py     from the files to a map
creation.py     writes the first generation of a new store
directory.py    creates and empties a store's directory
compression.py  the file that remembers how blocks are compressed
stats.py        the shapes of its statistics
history/        what replication needs
earlier/        stores of earlier releases
"""
