# The types of version.py.

cimport cython

from marram.foundation.coding.raw cimport order, view

cdef class Level:
    cdef list _bytes_before, _slots, _starts, _stops
    cdef readonly bint ordered
    cdef readonly tuple tables
    cdef readonly object covered_bytes, expirable_rows, range_deletions, rows, size_bytes, tombstones

    @cython.locals(at=Py_ssize_t)
    cpdef holding(self, bytes key)
    @cython.locals(at=Py_ssize_t)
    cpdef slots(self, bytes key)
    @cython.locals(at=Py_ssize_t, size=Py_ssize_t, found=list, start=bytes, stop=bytes)
    cdef list _slots_around(self, bytes key)
    cpdef tuple span(self, bytes start, bytes stop)
    @cython.locals(starts=list, stops=list, at=Py_ssize_t, first=Py_ssize_t, end=Py_ssize_t)
    cpdef tuple overlapping(self, bytes start, bytes stop)

cdef class Version:
    cdef object __weakref__
    cdef readonly tuple levels, occupied
    cdef readonly object rows, blobs
    cdef readonly bint has_ranges
    cdef dict _level_of

    @cython.locals(found=list, level=Level, tables=tuple)
    cpdef list runs(self, bytes start, bytes stop)

@cython.locals(low=Py_ssize_t, high=Py_ssize_t, middle=Py_ssize_t, size=Py_ssize_t, found=bytes)
cdef Py_ssize_t _first_after(list keys, bytes key) except -1
