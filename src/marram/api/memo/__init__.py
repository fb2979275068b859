"""memoize(): a cache of a function's results, on any handle.

memoize.py    the decorator
results.py    reads, computes and forgets the results of a function
formats.py    the codec of those results
claims.py     computes each result once, also for marram.diskcache
waits.py      finds deadlocks among the callers that wait
record.py     warns of results that other code has stored
code.py       the hash of a function's code
keys.py       the key of a call
arguments.py  the forms of its arguments
pickles.py    what allow_pickle=True does with arguments and results
identity.py   what all keys of a function have in common
bound.py      the values that are bound into a function, such as its closure
forms.py      the canonical form of a value, which keys are hashed from
classes.py    the form of a class or an annotation
layers.py     the decorators, partials and methods around a function
"""
