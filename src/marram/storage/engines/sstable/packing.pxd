# The types of packing.py.

cimport cython

from marram.foundation.coding.checksum cimport crc32_run, number_run
from marram.foundation.coding.raw cimport bytes_at, order, put_u32, put_u64, put_view, size_at
from marram.storage.engines.sstable.frozen cimport FrozenRows

cdef Py_ssize_t _MOST_BLOCKS, _KEY_RATIO, _LONG_BLOCK, _ENDS, _NUMBER
cdef Py_ssize_t _COLUMNS_AT, _PAYLOAD_AT, _OVERHEAD
cdef unsigned int _HAS_DEADLINES, _HAS_SEQUENCES
cdef unsigned char _KIND
cdef unsigned long long _SEQUENCE_LIMIT

@cython.final
cdef class Packing:
    cdef readonly Py_ssize_t used, key_bytes, value_bytes, expirable_rows, expirable_bytes
    cdef readonly unsigned long long earliest_ms, latest_ms, lowest_sequence, highest_sequence
    cdef bytearray _data
    cdef unsigned char* _room
    cdef Py_ssize_t _room_bytes, _size, _next, _count
    cdef unsigned int[::1] _checksums
    cdef unsigned long long[::1] _block_rows, _block_sizes

    cpdef Py_ssize_t stop_of(
        self, FrozenRows rows, Py_ssize_t start, Py_ssize_t stop, Py_ssize_t size,
        Py_ssize_t last_size, Py_ssize_t block_bytes,
    ) except -1
    @cython.locals(
        keys="unsigned long long[::1]", values="unsigned long long[::1]",
        deadlines="unsigned long long[::1]", has_deadlines=cython.bint,
        sequences="unsigned long long[::1]", has_sequences=cython.bint,
        wanted=Py_ssize_t,
    )
    cpdef Py_ssize_t fill(
        self, FrozenRows rows, unsigned char keyspace, Py_ssize_t start, Py_ssize_t stop,
        Py_ssize_t block_bytes, unsigned long long offset, unsigned int seed,
    ) except -1
    cdef _make_room(self, Py_ssize_t size)
    @cython.locals(
        first=Py_ssize_t, end=Py_ssize_t, size=Py_ssize_t, at=Py_ssize_t, stop_at=Py_ssize_t,
        key_bytes=Py_ssize_t, value_bytes=Py_ssize_t, checksum="unsigned int",
        with_deadlines=cython.bint, with_sequences=cython.bint,
    )
    cdef Py_ssize_t _fill(
        self, unsigned long long[::1] keys, unsigned long long[::1] values,
        unsigned long long[::1] deadlines, bint has_deadlines,
        unsigned long long[::1] sequences, bint has_sequences,
        unsigned char keyspace, Py_ssize_t start, Py_ssize_t stop, Py_ssize_t block_bytes,
        unsigned long long offset, unsigned int seed,
    ) noexcept nogil
    @cython.locals(
        at=Py_ssize_t, key_size=Py_ssize_t, value_size=Py_ssize_t,
        total=Py_ssize_t,
    )
    cdef Py_ssize_t _stop_of(
        self, unsigned long long[::1] keys, unsigned long long[::1] values,
        Py_ssize_t start, Py_ssize_t stop, Py_ssize_t size,
        Py_ssize_t last_size, Py_ssize_t block_bytes,
    ) noexcept nogil
    @cython.locals(
        room="unsigned char*", count=Py_ssize_t, at=Py_ssize_t, key_end_at=Py_ssize_t,
        value_end_at=Py_ssize_t, key_at=Py_ssize_t, value_at=Py_ssize_t,
        key_end=Py_ssize_t, value_end=Py_ssize_t, row=Py_ssize_t,
        key="unsigned long long", value="unsigned long long", key_size=Py_ssize_t,
        value_size=Py_ssize_t, flags="unsigned int",
    )
    cdef void _put_columns(
        self, unsigned long long[::1] keys, unsigned long long[::1] values,
        unsigned char keyspace, Py_ssize_t start, Py_ssize_t stop,
        bint with_deadlines, bint with_sequences, Py_ssize_t key_bytes,
    ) noexcept nogil
    @cython.locals(at=Py_ssize_t, row=Py_ssize_t, number="unsigned long long")
    cdef void _put_sequences(
        self, unsigned long long[::1] sequences, bint has_sequences,
        Py_ssize_t start, Py_ssize_t stop, bint with_deadlines,
    ) noexcept nogil
    @cython.locals(
        at=Py_ssize_t, row=Py_ssize_t, deadline_ms="unsigned long long",
    )
    cdef void _put_deadlines(
        self, unsigned long long[::1] keys, unsigned long long[::1] values,
        unsigned long long[::1] deadlines, Py_ssize_t start,
        Py_ssize_t stop,
    ) noexcept nogil
    @cython.locals(row=Py_ssize_t, key="unsigned long long", last="unsigned long long")
    cdef bint _note_keys(
        self, unsigned long long[::1] keys, unsigned char keyspace,
        Py_ssize_t first, Py_ssize_t start, Py_ssize_t stop,
    ) noexcept nogil

@cython.locals(found="unsigned long long", row=Py_ssize_t)
cdef bint _any_of(
    unsigned long long[::1] numbers, Py_ssize_t step, Py_ssize_t start,
    Py_ssize_t stop,
) noexcept nogil
