# The types of rows.py.

cimport cython
from libc.stdint cimport int64_t

from marram.storage.engines.memory.space cimport Space

@cython.final
cdef class SpaceRows:
    cdef Space _space
    cdef bytes _start, _stop
    cdef int64_t _position
    cdef object _lock, _now_ms
    cdef bint _reverse
    cdef Py_ssize_t _limit, _following, _most
