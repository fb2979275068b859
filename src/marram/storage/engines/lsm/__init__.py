"""The lsm engine: a log-structured merge tree, for stores that are larger than memory.

The life of a write. The store logs a batch, and batches.py applies it to the active memtable. When
that is full it is frozen, and flush_steps.py flushes it to one table of level 0; large values go to
a blob beside the table. editor.py installs the table with a new manifest, and the old log is no
longer needed. In the background, compactor.py has picker.py choose tables, and has a helper process
merge them into the next level. A merge drops overwritten, deleted and expired rows, and leaves the
values in a blob alone until the blob is mostly garbage. The result is appended to the manifest.

The life of a read. space.py takes the map's current Tree, which is replaced but never changed,
and looks in the active memtable, then in the frozen ones. Then tables.py tries the row cache, the
tables of level 0 from the newest on, and one table on each deeper level. The first entry found is
the newest. A scan (snapshot.py) merges all of these sources instead. A snapshot holds on to its
Tree, and a file stays for as long as a live version names it.

The format of a table is in sstable/. Each file or folder here imports only those that are listed
after it. Start reading at map.py, space.py and batches.py.

The engine
    engine.py    opens and closes the parts, and decides when to flush
    batches.py   applies batches, and takes snapshots
    space.py     one keyspace, as the layers above see it
    sampling.py  random keys, for eviction
    stats.py     the engine's part of stats()
    verify.py    checks the manifest, the tables and the blobs

Changing the tables
    write/       flushes, bulk loads and replacements
    recount.py   makes an unknown count exact, in pieces
    compaction/  choosing compactions, and running them
    editor.py    installs the results of flushes, compactions and replacements

The map
    deadlines.py when the rows of a table expire
    weights.py   the size of the live data, in a store with a limit
    shrinkage.py how much smaller compression makes the live rows of the tables
    map.py       the memtables and tables, which all parts share; lookups
    counts.py    exact counts of keys, without a read for each write
    read/        lookups, snapshots and scans
    memtable/    the writes since the last flush

What it is made of
    files/       new tables, and the blobs that have the large values
    versions/    which tables exist, and the manifest that records it
    ranges/      ranges of keys, for range deletions
    budget.py    divides the memory limit among memtables and caches

Threading: reads from any thread, writes under the store's lock. Flushes and compactions run in the
background; map.py has the order of the locks.
"""
