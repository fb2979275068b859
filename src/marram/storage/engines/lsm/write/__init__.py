"""Writing tables: flushes, bulk loads and replacements.

flush_steps.py  the steps of a flush
flush.py        writes a memtable to a table
loading.py      bulk loading of sorted rows
replacement.py  replaces all data by another store's rows
"""
