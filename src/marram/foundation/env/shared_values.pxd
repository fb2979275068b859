cimport cython

from marram.foundation.coding.checksum cimport crc32_short
from marram.foundation.coding.raw cimport first_of, order, u32s, u64, u64s, view

cdef Py_ssize_t _END, _MASK, _RING_AT, _SIZE_AT, _HEAD_AT, _KEYSPACE_AT, _KEY_AT, _SEALED_MAX

cdef class SharedValues:
    cdef readonly object _memory
    cdef const unsigned char* _data
    cdef const unsigned long long[::1] _slots
    cdef unsigned long long _ring_bytes
    cdef readonly bytes address

    @cython.locals(
        position="unsigned long long", at=Py_ssize_t, value_at=Py_ssize_t, size=Py_ssize_t,
        end=Py_ssize_t, record=bytes, data="const unsigned char*", head="const u64*",
    )
    cpdef bytes get(self, int keyspace, bytes key, unsigned long long generation)

@cython.final
cdef class SharedValueWriter(SharedValues):
    cdef int _fd
    cdef unsigned long long[::1] _writable_slots
    cdef readonly bint is_used

    @cython.locals(position="unsigned long long", at=Py_ssize_t, record=bytes)
    cpdef bint add(
        self, int keyspace, bytes key, bytes value, unsigned long long generation
    ) except -1
    @cython.locals(had_copy=bint)
    cpdef bint remove(self, unsigned int checksum) except -1
