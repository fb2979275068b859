"""The durable store: one directory, one owner, one order of batches.

store.py        Store: opens the directory and puts the parts together; start reading here
access.py       its compiled half: positions, reads, snapshots and writes
write/          the write path and group commit
read/           readers, counts and the change feed
clock.py        the clock that deadlines are measured by
removal/        expiry and eviction
room/           whether a write may go in: the memory limit, and room on the disk
checkpoint/     checkpoints and log files
recovery.py     opening: from the files to a map
directory.py    creates and empties a store's directory
compression.py  the file that remembers how blocks are compressed
history/        what replication needs
earlier/        stores of earlier releases
"""
