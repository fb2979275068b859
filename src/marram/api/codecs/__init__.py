"""Codecs: how typed views, queues and memoize() convert Python's values to bytes and back.

codec.py          the class Codec: a pair of functions that encode and decode
values.py         chooses the codec for a format's name or for a type
signatures.py     reads a function's annotations
aliases.py        resolves type aliases
checks.py         refuses an encoding that has lost data
nesting.py        refuses a value that is nested too deeply
places.py         finds the place of each part of a value in its JSON
restoring.py      restores the stored fields that a class of pydantic or msgspec has replaced
unknown.py        carries the stored fields that a class does not know through edit()
upgrades.py       passes stored data through a view's upgrade= before it is checked
defaults.py       refuses a view's older value that would get another default at each read
forbidden.py      removes the unknown fields that a class of pydantic or msgspec would refuse
differences.py    compares a value with the result of encoding and decoding it
expected.py       finds the types that annotations allow for one part of a value
advice.py         chooses the format that an error recommends
declared.py       inspects the classes in a type, and finds their redefinitions
shapes.py         converts dataclasses and containers to and from JSON
leaves.py         converts scalars, such as numbers, times and enums, to and from JSON
arrays.py         the encoding of numpy arrays
auto.py           the format "auto": JSON where that is exact, and otherwise "plain"; compiled
plain.py          the format "plain": Python's data, exactly, without pickle
plain_bytes.py    the binary encoding of "plain"; compiled
plain_classes.py  how "plain" stores the program's own classes
keys.py           order-preserving encodings of keys
columns.py        the inner loops of scans; compiled
objects.py        the calls of Python's C API that columns.py uses
"""
