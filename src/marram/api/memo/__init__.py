"""memoize(): a cache of a function's results, on any handle.

memoize.py    the decorator
results.py    reads, computes and forgets the results of a function
formats.py    the codec of those results
claims.py     computes each result once, also for marram.diskcache
waits.py      finds deadlocks among the callers that wait
keys.py       the key of a call
arguments.py  the forms of its arguments
pickles.py    what allow_pickle=True does with arguments and results
identity.py   what all keys of a function have in common
bound.py      the values that are bound into a function, such as its closure
reach.py      the program's code and constants that a function uses
program.py    which modules are the program's own
code.py       the hash of one function's code
uses.py       which variables that code reads and changes
state.py      the objects that those changes refer to
contexts.py   the globals that differ between requests or threads
contents.py   the hash of a library's object that is data, such as a model
replaced.py   tells a client from the one that it has replaced
checks.py     notices at each call that a value in the key has changed
arrays.py     what those checks compare of an array or a DataFrame
forms.py      the canonical form of a value, which keys are hashed from
classes.py    the form of a class or an annotation
layers.py     the decorators, partials and methods around a function
"""
