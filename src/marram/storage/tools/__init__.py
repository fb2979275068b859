"""Operations on a whole store: backup, restore, verification and conversion.

    verify.py    reads all files of a store, and reports what is damaged
    digest.py    sums a store's data, so that two servers can be compared
    backup.py    makes a consistent copy of an open store
    restore.py   turns a backup into a store, optionally as of an earlier point in time
    long_log.py  flushes the log of an lsm store that is restored, which may not fit in memory
    folder.py    what a folder of backups contains: its archives, and the backups that are stores
    order.py     the promotions of a store, which order its backups
    convert.py   copies a store into one with the other engine
    machine.py   facts about the machine that a store depends on, for `marram doctor` and INFO

Formats for exchanging data with other programs are in interchange/.
"""
