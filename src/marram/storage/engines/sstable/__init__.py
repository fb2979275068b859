"""Sorted tables: immutable files of rows in key order (docs/formats/sstable.md).

format.py   the file's structure: header, footer, and the checksummed frame around each block
block.py    the contents of blocks: rows in columns, the index, maps from names to values
filter.py   the Bloom filter, which rules out keys that a table does not have
ranges.py   range deletions, which are stored beside the rows
writer.py   writing a table from rows in order
output.py   the file that a table is written to
table.py    reading a table, by key or in order

The rest is a fast path for compiled code, which writes tables mostly without the GIL:

frozen.py   rows that no longer change, as arrays of addresses in key order
packing.py  building many data blocks at once from frozen rows
"""
