"""Values and changes, in memory and as bytes. Nothing here does I/O.

entry.py        what a map stores for a key: plain bytes, or an Entry with a deadline and a type
batch.py        the batch of changes that is logged and replicated, and its encoding
collections.py  hashes, lists, sets and sorted sets, and the ops that change them
streams.py      streams and their consumer groups
live.py         how a map keeps a collection as an object, and when that is copied
event.py        the events of the change feed, made from batches
position.py     a batch's place in the commit order
prefix.py       the range of keys that have a prefix
queue_keys.py   the keys and values of a job queue
slots.py        the hash slot of a key, and sets of slots
checksum.py     CRC-32 and CRC-64
folding.py      the step of CRC-32 that a processor instruction speeds up
compression.py  zlib and zstd for blocks, with limits on what a block may inflate to
text.py         text files that people write: byte order marks, and UTF-16
fields.py       reading little-endian numbers, with bounds checks
raw.py          unchecked access to bytes in place, for compiled code, and its pure-Python fallback
"""
