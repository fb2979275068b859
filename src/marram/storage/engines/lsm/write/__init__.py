"""Writing tables: flushes, bulk loads and replacements.

flush_steps.py  the steps of a flush
flush.py        writes a memtable to a table
new_files.py    the files that a flush, a load or a merge is writing
table_meta.py   describes a finished table, and checks a file against that
window.py       rows on their way into a table
loading.py      bulk loading of sorted rows
replacement.py  replaces all data by another store's rows
"""
