"""Codecs: how typed views, queues and memoize() convert Python's values to bytes and back.

codec.py          Codec, the type of them all
values.py         the codec for a format or a type
signatures.py     the types that a function names
aliases.py        what a type alias stands for
checks.py         refuses an encoding that has lost data
differences.py    compares a value with what it is read back as
expected.py       the members of a union that one part of a value may be
advice.py         the format that an error recommends
declared.py       the classes that a type names, and their newer definitions
shapes.py         converts dataclasses and containers to and from JSON
leaves.py         the same for the types that have no parts
arrays.py         the encoding of numpy arrays
auto.py           the format "auto": JSON where that is exact, and otherwise "plain"; compiled
plain.py          the format "plain": Python's data, exactly, without pickle
plain_bytes.py    its bytes; compiled
plain_classes.py  the classes that a program adds to it
keys.py           order-preserving encodings of keys
columns.py        the inner loops of scans; compiled
objects.py        what those take from Python's C API
"""
