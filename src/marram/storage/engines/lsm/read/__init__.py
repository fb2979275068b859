"""Reading tables: lookups, snapshots and scans.

tables.py      lookups in a version's tables; removing obsolete files
cache.py       the caches of blocks, rows and open tables
notes.py       what was computed from a table
descriptors.py keeps open files within the limit of the process
kept_files.py  keeps the files of snapshots open after a hand-over
snapshot.py    snapshots and range scans
chain.py       the merging iterator of scans and compactions
emptied.py     remembers where scans found only tombstones
"""
