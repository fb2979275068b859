"""The write-ahead log: checksummed frames of batches, appended to a file (docs/formats/log.md).

format.py   the bytes of the file header and of a frame header
writer.py   appending frames, reserving disk space for them, syncing
decoder.py  reading a log back in recovery; whether a bad frame is a torn tail or damage
tail.py     reading a log while it grows, for replicas and the change feed
figures.py  counters of syncs and write stalls
"""
