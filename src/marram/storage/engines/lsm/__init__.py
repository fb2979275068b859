"""The lsm engine: a log-structured merge tree, for stores that are larger than memory.

The life of a write. The store logs a batch, and engine.py applies it to the active memtable. When
that is full it is frozen, and generation.py flushes it to one table of level 0; large values go to
a blob beside the table. editor.py installs the table with a new manifest, and the old log is no
longer needed. In the background, compactor.py has picker.py choose tables, and has a helper process
merge them into the next level. A merge drops overwritten, deleted and expired rows, and leaves the
values in a blob alone until the blob is mostly garbage. The result is appended to the manifest.

The life of a read. space.py takes the engine's current Tree, which is replaced but never changed,
and looks in the active memtable, then in the frozen ones. Then tables.py tries the row cache, the
tables of level 0 from the newest on, and one table on each deeper level. The first entry found is
the newest. A scan (pin.py) merges all of these sources instead. A snapshot holds on to its Tree,
and a file stays for as long as a live version names it.

The format of a table is in sstable/. The files here, in reading order:

The engine
    engine.py         applies batches, takes snapshots, and ties the parts together
    space.py          one keyspace, as the layers above see it
    budget.py         divides the memory limit among memtables and caches

The memtable
    memtable.py       the writes since the last flush; the Tree of memtables and tables
    recent.py         one keyspace of a memtable: a dict and a sorted index
    order.py          that index, a sorted set of keys

Which tables exist
    version.py        the tables by level, immutable
    edit.py           the encoding of a change of them
    manifest.py       the file that records them: a listing, and the edits after it
    editor.py         installs the results of flushes, compactions and replacements

Reading
    tables.py         lookups in a version's tables; removing obsolete files
    cache.py          the caches of blocks, rows and open tables
    kept_files.py     keeps the files of snapshots open after a hand-over
    pin.py            snapshots and range scans
    chain.py          the merging iterator of scans and compactions
    key_ranges.py     the ranges of keys that a scan leaves out
    emptied.py        remembers where scans found only tombstones

Writing tables
    generation.py     the steps of a flush
    flush.py          writes a memtable to a table
    new_files.py      the files that a flush, a load or a merge is writing
    table_meta.py     describes a finished table, and checks a file against that
    window.py         rows on their way into a table
    loading.py        bulk loading of sorted rows
    replacement.py    replaces all data by another store's rows

Choosing compactions: pure functions, without files, clock, randomness or threads
    options.py        the numbers of the policy
    shape.py          the target size of each level, and the back pressure on writers
    job.py            the description of one compaction
    picker.py         chooses the next job

Running compactions
    compactor.py      the background loop: pick, run, install
    compaction.py     runs one merge, from table files to table files
    merge.py          decides which rows of a merge survive
    coverage.py       finds the newest range deletion over a key
    worker.py         the helper process in which it runs
    idle.py           detects that the store is idle, to compact early

Large values
    blob.py           the format of a blob, and of a pointer into one
    blobs.py          moves values into blobs, to readers, and through merges

Counts, statistics and checks
    counts.py         exact counts of keys, without a read for each write
    census.py         makes an unknown count exact, in pieces
    sampling.py       random keys and size estimates, for eviction
    stats.py          the engine's part of stats()
    verify.py         checks the manifest, the tables and the blobs

Threading: reads from any thread, writes under the store's lock. Flushes and compactions run in the
background; engine.py has the order of the locks.
"""
