# The types of key_ranges.py.

cimport cython

from marram.storage.engines.sstable.block cimport stored_key

@cython.final
cdef class KeyRanges:
    cdef readonly list bounds

    cpdef tuple first_piece(self, bytes start, bytes stop, bint reverse)
    cpdef KeyRanges without(self, Py_ssize_t physical, bytes key)

cpdef tuple stored_range(Py_ssize_t physical, bytes start, bytes stop)
cpdef tuple plain_range(bytes start, bytes stop)
