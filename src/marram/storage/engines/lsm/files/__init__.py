"""The files of the tree: how rows become tables, and how large values get into blobs and back.

new_files.py          the files that a flush, a load or a merge is writing
window.py             rows on their way into a table
table_meta.py         describes a finished table, and checks a file against that
blob.py               the format of a blob, and of a pointer into one
blobs.py              moves values into blobs, to readers, and through merges
large_collections.py  the cache of large collections that are in blobs
"""
