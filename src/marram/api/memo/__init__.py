"""memoize(): a cache of a function's results, on any handle.

memoize.py   the decorator
claims.py    computes each result once
keys.py      the key of a call
identity.py  what all keys of a function have in common
bound.py     the values that are bound into a function, such as its closure
forms.py     the canonical form of a value, which keys are hashed from
layers.py    the decorators, partials and methods around a function
"""
