# The types of loading.py.

cimport cython

from marram.foundation.arguments cimport to_bytes

@cython.locals(keys=list, values=list)
cdef _take(pairs, Py_ssize_t done, Py_ssize_t rows, Py_ssize_t size_bytes)

@cython.locals(key=bytes, value=bytes)
cdef Py_ssize_t _append(item, list keys, list values, Py_ssize_t done) except -1

@cython.locals(are_plain=bint, longest=Py_ssize_t, size_bytes=Py_ssize_t, key=bytes, value=bytes)
cpdef tuple survey(list rows)
