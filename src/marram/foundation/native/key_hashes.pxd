from libc.stdint cimport uint64_t


cdef class KeyHashes:
    cdef uint64_t* _slots
    cdef Py_ssize_t _room
    cdef Py_ssize_t _count

    cpdef add(self, bytes key)
    cpdef add_all(self, keys)
    cdef add_rows(
        self, const unsigned char* data, const unsigned long long* places, Py_ssize_t count
    )
    cpdef bint has(self, bytes key) noexcept
    cpdef join(self, KeyHashes others)
    cpdef list numbers(self)

    cdef int _add(self, uint64_t number) except -1
    cdef int _grow(self) except -1
