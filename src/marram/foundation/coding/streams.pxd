# C types of streams.py.
cimport cython
from libc.stdint cimport int64_t

from marram.foundation.native.elements cimport op
from marram.foundation.native.entries cimport Entries


cdef int _ADD


cdef class Stream(Entries):
    cdef readonly bytes last
    cdef readonly bytes most_deleted
    cdef readonly object added
    cdef readonly dict groups
    cdef Py_ssize_t _size

    @cython.locals(id_=bytes)
    cpdef take(self, int kind, list items)

    @cython.locals(made=Stream)
    cpdef copy(self, int64_t since)
