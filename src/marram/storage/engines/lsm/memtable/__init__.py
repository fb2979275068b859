"""The memtable, which has the writes since the last flush.

memtable.py  the writes since the last flush; the Tree of memtables and tables
keyspace.py  one keyspace of a memtable: a dict and a sorted index
order.py     that index, a sorted set of keys
"""
