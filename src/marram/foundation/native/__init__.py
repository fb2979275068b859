"""Primitives that compiled code has as C: a short plain form and a compiled one, side by side.

NAME.py is the plain form, for the interpreter and for readers; NAME.pyx, with its types in
NAME.pxd, does the same as C. tests/foundation/native holds both to one contract. Whoever imports
them never asks which it got.

    guard.py     the lock of a store
    gate.py      where threads sleep until they are woken; a lock
    marks.py     which keys were written
    requests.py  the commands in what a client sent
    bulks.py     a long reply's bytes
    sockets.py   bytes from a socket, and to it
    pages.py     bytes of a file that are in memory already
    packed.py    a map in order, its keys and values packed
    elements.py  what a hash, a set or a ranking is made of
    queue.py     what a list is made of
    entries.py   what a stream is made of
    digits.py    numbers as text
    lua.py       what scripts run in

The parts of the three long ones are C alone, in .pxd files that their .pyx takes in:

    packed.pyx    items.pxd (a key with its value), slabs.pxd (where they lie), table.pxd (points),
                  tree.pxd (order), placed.pxd (many at once), heap.pxd (deadlines)
    elements.pyx  pieces.pxd (an element's bytes), many.pxd (points), scores.pxd (order)
    entries.pyx   entry.pxd (an entry's bytes)
"""
