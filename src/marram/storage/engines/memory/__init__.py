"""The memory engine: the whole map in memory and in key order, with old versions for snapshots.

engine.py        the keyspaces, and applying batches to them
old_versions.py  the old versions of changed keys
space.py         one keyspace: its newest values, and reading it as of a snapshot
rows.py          scanning a keyspace in slices
pins.py          snapshots, and when old versions can be dropped
hashes.py        finding hashes with expired fields
checkpoint.py    writing the map to a sorted table, and loading it again

The lsm engine's memtables use all of these modules except engine.py and checkpoint.py.
"""
