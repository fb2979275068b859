cimport cython

from marram.foundation.coding.checksum cimport crc32_short
from marram.foundation.env.shared_values cimport SharedValues, SharedValueWriter

cdef Py_ssize_t _MASK, ALL, _DEADLINES

cpdef Py_ssize_t index_of(bytes key) except -1

@cython.final
cdef class KeyVersions:
    cdef const unsigned long long[::1] _counts
    cdef unsigned long long _never_twice
    cdef object _address, _path, _status
    cdef readonly tuple identity

    cpdef unsigned long long count_of(self, bytes key) except? 0
    cpdef unsigned long long counter(self, Py_ssize_t index) except? 0
    cpdef unsigned long long generation(self) except? 0
    cpdef bint has_deadlines(self) except -1

@cython.final
cdef class KeyVersionWriter:
    cdef unsigned long long[::1] _counts
    cdef object _fd, _place
    cdef bint _is_mapped
    cdef SharedValueWriter _values
    cdef readonly object changed

    @cython.locals(checksum="unsigned int", values=SharedValueWriter)
    cpdef invalidate(self, bytes key)
    @cython.locals(values=SharedValueWriter)
    cpdef bint share(self, int keyspace, bytes key, bytes value) except -1
    cdef _add(self, Py_ssize_t at)
