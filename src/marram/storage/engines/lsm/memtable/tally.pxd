# The types of tally.py.

cimport cython

from marram.foundation.native.packed cimport Packed

@cython.final
cdef class Tally:
    cdef readonly Py_ssize_t tombstone_bytes
    cdef public bint is_unknown
    cdef readonly bint cleared
    cdef Packed _map
    cdef set _deleted, _listed
    cdef bytes _bound
    cdef Py_ssize_t _more_keys, _more_volatile, _sure_count

    cpdef note(self, bytes key, bint is_deletion)
    cpdef forget(self, bytes key)
    cdef bint _is_below_bound(self, bytes key) except -1
    @cython.locals(before=Py_ssize_t)
    cdef _set_deleted(self, bytes key, bint is_deleted)
