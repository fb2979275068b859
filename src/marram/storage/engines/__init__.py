"""Storage engines, which keep the map from keys to values: in memory, or in sorted tables on disk.

engine.py    what the store asks of an engine, as the base class of both; read this first
contract.py  what it asks of an engine's keyspaces, snapshots and generations
memory/      the memory engine: the whole map in memory, and checkpoints of it on disk
sstable/     sorted tables, the file format that both engines write
lsm/         the lsm engine: a log-structured merge tree, for data larger than memory
choice.py    finding out which engine a directory has, and loading it
stats.py     the shapes of an engine's statistics
closed.py    what a closed store has in place of its engine

How a value is represented, with its deadline and type, is in foundation/coding/entry.py.
"""
