# The types of emptied.py.

cimport cython

from marram.storage.engines.lsm.ranges.key_ranges cimport KeyRanges

@cython.final
cdef class TombstoneRuns:
    cdef readonly list found
    cdef public Py_ssize_t passed
    cdef bytes _start, _stop
    cdef Py_ssize_t _count, _shown

    cpdef add(self, bytes start, bytes stop, Py_ssize_t count, Py_ssize_t shown)
    cpdef end(self)

cpdef KeyRanges limited(KeyRanges ranges)
