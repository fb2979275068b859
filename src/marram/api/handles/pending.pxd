cimport cython

@cython.final
cdef class PendingWrites:
    cdef readonly dict newest
    cdef dict _unsorted
    cdef tuple _runs

    cpdef set(self, key, value)
