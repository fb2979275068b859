"""The memtable, which has the writes since the last flush.

memtable.py  the writes since the last flush; the Tree of memtables and tables
tally.py     how a memtable changes the number of keys
"""
