# The types of loading.py.

cimport cython

from marram.foundation.arguments cimport to_bytes

@cython.locals(keys=list, values=list, key=bytes, value=bytes)
cdef _take(pairs, Py_ssize_t rows, Py_ssize_t size_bytes)
