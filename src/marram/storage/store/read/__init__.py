"""Reading a store: its newest state, its counts, and its changes.

keyspace_reader.py  what command handlers read
counting.py         counts keys, without keeping writers waiting
feed.py             the change feed
"""
