# The types of frozen.py. Counts are below 2**32.

cimport cython

from marram.foundation.coding.raw cimport (
    address, bytes_at, copied, copy_at, number_at, order, room_of, size_at, text_at,
)
from marram.storage.engines.sstable.sorting cimport sort_words

cdef Py_ssize_t _COPIES, _COPIES_BYTES, _SLICE_ROWS, _NUMBERED, _FEW, _WORD
cdef int _DEPTH

@cython.final
cdef class FrozenRows:
    cdef dict _map
    cdef tuple _copies
    cdef unsigned char[::1] _plain
    cdef readonly Py_ssize_t count, plain_count
    cdef unsigned long long[::1] keys, values, deadlines, sequences
    cdef unsigned int[::1] places
    cdef readonly bint has_deadlines, has_sequences

    cpdef bytes key(self, Py_ssize_t row)
    cpdef unsigned long long sequence(self, Py_ssize_t row) except? 1
    @cython.locals(wanted="unsigned long long", middle=Py_ssize_t)
    cpdef Py_ssize_t find(self, bytes key, Py_ssize_t start, Py_ssize_t stop) except -1
    @cython.locals(keys=list, entries=list, row=Py_ssize_t, place="unsigned int", key=bytes)
    cpdef tuple columns(self, Py_ssize_t start, Py_ssize_t stop)
    @cython.locals(
        keys=list, values=list, deadlines=list, sequences=list, row=Py_ssize_t,
        place="unsigned int",
    )
    cpdef tuple plain_columns(self, Py_ssize_t start, Py_ssize_t stop)
    @cython.locals(total=Py_ssize_t, row=Py_ssize_t, place="unsigned int")
    cpdef Py_ssize_t reach(self, Py_ssize_t start, Py_ssize_t size) except -1
    @cython.locals(row=Py_ssize_t)
    cpdef bint outlast(self, unsigned long long time_ms) except -1
    @cython.locals(row=Py_ssize_t)
    cpdef Py_ssize_t plain_stop(self, Py_ssize_t start) except -1
    @cython.locals(
        keys="unsigned long long[::1]", values="unsigned long long[::1]",
        plain="unsigned char[::1]", places="unsigned int[::1]", at=Py_ssize_t, found=Py_ssize_t,
    )
    cdef _find(self, Py_ssize_t least_bytes, pause)
    cdef _make_room(self, Py_ssize_t count)
    @cython.locals(
        keys="unsigned long long[::1]", values="unsigned long long[::1]",
        plain="unsigned char[::1]", places="unsigned int[::1]", at=Py_ssize_t, found=Py_ssize_t,
        row=Py_ssize_t, key="unsigned long long", value="unsigned long long",
        deadline_ms="unsigned long long",
    )
    cdef _take(self, bytearray strings, Py_ssize_t count, dict others)
    @cython.locals(
        keys="unsigned long long[::1]", places="unsigned int[::1]", count=Py_ssize_t,
        words="unsigned long long[::1]", other_words="unsigned long long[::1]",
        other_places="unsigned int[::1]", starts="unsigned long long[::1]",
    )
    cdef _sort(self)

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
cpdef FrozenRows frozen_copies(bytearray strings, Py_ssize_t count, dict others)

@cython.locals(rows=FrozenRows)
cdef FrozenRows _blank_rows(Py_ssize_t count, bint has_sequences)

@cython.locals(skip=Py_ssize_t, at=Py_ssize_t, first=Py_ssize_t)
cdef void _sort(
    unsigned long long[::1] keys, unsigned int[::1] places, unsigned long long[::1] words,
    unsigned int[::1] other_places, unsigned long long[::1] other_words,
    unsigned long long[::1] starts, Py_ssize_t start, Py_ssize_t stop, int depth,
) noexcept nogil

@cython.locals(
    first="const unsigned char*", other="const unsigned char*", size=Py_ssize_t, same=Py_ssize_t,
    at=Py_ssize_t,
)
cdef Py_ssize_t _common_prefix(
    unsigned long long[::1] keys, unsigned int[::1] places, Py_ssize_t start, Py_ssize_t stop,
) noexcept nogil

@cython.locals(
    key="const unsigned char*", size=Py_ssize_t, word="unsigned long long", at=Py_ssize_t,
)
cdef unsigned long long _word(unsigned long long place, Py_ssize_t skip) noexcept nogil

@cython.locals(count=Py_ssize_t, top=Py_ssize_t, last=Py_ssize_t, moved="unsigned int")
cdef void _heap_sort(
    unsigned long long[::1] keys, unsigned int[::1] places, Py_ssize_t start, Py_ssize_t stop,
) noexcept nogil

@cython.locals(moved="unsigned int", child=Py_ssize_t)
cdef void _sift(
    unsigned long long[::1] keys, unsigned int[::1] places, Py_ssize_t start, Py_ssize_t top,
    Py_ssize_t count,
) noexcept nogil

cdef int _order(unsigned long long left, unsigned long long right) noexcept nogil
