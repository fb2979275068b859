# The types of frozen.py. Counts are below 2**32.

cimport cython

from marram.foundation.coding.raw cimport (
    address, bytes_at, copied, copy_at, number_at, order, room_of, size_at, text_at,
)

cdef Py_ssize_t _COPIES, _COPIES_BYTES, _NUMBERED

@cython.final
cdef class FrozenRows:
    cdef tuple _copies
    cdef readonly Py_ssize_t count
    cdef unsigned long long[::1] keys, values, deadlines, sequences
    cdef readonly bint has_deadlines, has_sequences

    cpdef bytes key(self, Py_ssize_t row)
    cpdef unsigned long long sequence(self, Py_ssize_t row) except? 1
    @cython.locals(wanted="unsigned long long", middle=Py_ssize_t)
    cpdef Py_ssize_t find(self, bytes key, Py_ssize_t start, Py_ssize_t stop) except -1
    @cython.locals(keys=list, values=list, deadlines=list, sequences=list, row=Py_ssize_t)
    cpdef tuple columns(self, Py_ssize_t start, Py_ssize_t stop)
    @cython.locals(total=Py_ssize_t, row=Py_ssize_t)
    cpdef Py_ssize_t reach(self, Py_ssize_t start, Py_ssize_t size) except -1
    @cython.locals(row=Py_ssize_t)
    cpdef bint outlast(self, unsigned long long time_ms) except -1
    @cython.locals(
        keys="unsigned long long[::1]", values="unsigned long long[::1]",
        at=Py_ssize_t, found=Py_ssize_t,
        row=Py_ssize_t, key="unsigned long long", value="unsigned long long",
        deadline_ms="unsigned long long",
    )
    cdef _take(self, bytearray strings, Py_ssize_t count, dict others)

@cython.final
cdef class FrozenRowsBuilder:
    cdef bytearray _strings
    cdef unsigned char* _room
    cdef Py_ssize_t _used
    cdef FrozenRows _rows
    cdef readonly Py_ssize_t count

    @cython.locals(rows=FrozenRows, at=Py_ssize_t, used=Py_ssize_t, behind=Py_ssize_t)
    cdef bint add(
        self, const unsigned char* key, Py_ssize_t key_size, const unsigned char* value,
        Py_ssize_t value_size, unsigned long long deadline_ms, unsigned long long sequence,
    ) noexcept
    @cython.locals(rows=FrozenRows)
    cpdef FrozenRows frozen(self)

@cython.locals(made=FrozenRows)
cpdef FrozenRows frozen_copies(
    bytearray strings, Py_ssize_t count, dict others, unsigned long long sequence=*
)

cdef int _order(unsigned long long left, unsigned long long right) noexcept nogil
