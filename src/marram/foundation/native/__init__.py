"""Primitives written in Cython, each with a pure-Python fallback.

NAME.pyx, with its C types in NAME.pxd, is what runs when marram is compiled. NAME.py is its
pure-Python fallback, which runs otherwise. The fallback is short and documents the interface, so
read it first. Importers never need to know which of the two they got, and tests/foundation/native
holds both to the same contract.

    guard.py      the store's reentrant lock
    brief.py      a guard that refuses a thread which would wait for ever
    gate.py       where a thread sleeps until it is woken; a mutex
    fork_flag.py  a flag that is set in the child of every fork
    stack.py      whether a call has room below the recursion limit
    key_hashes.py a set of key hashes, which records the keys that were written
    requests.py   parsing many RESP commands at once
    bulks.py      encoding many RESP bulk strings at once
    grpc_messages.py  encoding many protobuf messages at once
    bytewise.py   searching in strings, counting their bits, and combining them
    digits.py     formatting integers and stream ids
    json_text.py  reading and writing many small JSON texts
    rdb_items.py  writing the members of a collection in RDB encoding
    sockets.py    non-blocking reads and writes on sockets
    pages.py      reading from the page cache without blocking; prefetch and write-back
    packed.py     the memory engine's ordered map
    elements.py   the storage of hashes, sets and sorted sets
    queue.py      the storage of lists
    entries.py    the storage of streams
    lua.py        the Lua interpreter that runs scripts
    freeing.py    freeing large objects in slices; it is compiled as it is, and has no .pyx

Five of the .pyx files are built from parts. Each part is a .pxd of inline C, without a fallback:

    packed.pyx    items.pxd   a key and its value in one allocation
                  slabs.pxd   the allocator for items
                  table.pxd   the hash table, for lookups
                  tree.pxd    the B+ tree, for ranges
                  placed.pxd  sorting new items for a bulk insert into the tree
                  heap.pxd    the heap of deadlines
                  map.pxd     all of these together
                  strings.pxd changing a long string in place
                  trimming.pxd giving a freed map's memory back to the kernel
    elements.pyx  pieces.pxd  the layout of one element
                  many.pxd    the hash table of a large collection
                  scores.pxd  the score order of a large sorted set
                  ops.pxd     elements as the items of an op, and as a reply
    entries.pyx   entry.pxd   the layout of one stream entry
    queue.pyx     blocks.pxd  memory that the copies of a list share; entries.pyx uses it too
"""
