from libc.stdint cimport int64_t, uint64_t

from marram.foundation.coding.raw cimport u32, u64
from marram.foundation.native.items cimport Item


cdef class Packed:
    cdef readonly Py_ssize_t count, volatile
    cdef readonly int64_t data_bytes
    cdef object _kind
    cdef void* _map  # Map*, of map.pxd
    cdef bytearray _copies

    cpdef get(self, bytes key)
    cpdef live(self, bytes key, int type_, int64_t now_ms)
    cpdef Py_ssize_t expect(self, list requests, Py_ssize_t at) noexcept
    cpdef int64_t deadline(self, bytes key) noexcept
    cpdef tuple weigh(self, bytes key)
    cpdef put(self, bytes key, stored, int64_t deadline_ms=*)
    cpdef Py_ssize_t put_many(self, list keys, list values, Py_ssize_t at) except -1
    cdef int put_rows(
        self, const unsigned char* data, const unsigned long long* places, Py_ssize_t at,
        Py_ssize_t stop,
    ) except -1
    cpdef end_loading(self)
    cpdef remove(self, bytes key)
    cpdef grow(self, bytes key, int64_t size)
    cpdef bint overwrites(self, bytes key, Py_ssize_t stop) noexcept
    cpdef bint overwrite(self, bytes key, Py_ssize_t offset, bytes data) except -1
    cpdef begin_loading(self, Py_ssize_t count)
    cdef int append_rows(
        self, const unsigned char* keys, const u32* key_ends, const unsigned char* values,
        const u32* value_ends, const u64* deadlines, bint have_deadlines,
        const unsigned char* types, bint have_types, Py_ssize_t start, Py_ssize_t stop,
    ) except -1
    cpdef list keys(self, bytes start, bytes stop, Py_ssize_t limit, bint reverse, bint gone=*)
    cpdef list rows(self, bytes start, bytes stop, Py_ssize_t limit, bint reverse)
    cpdef tuple columns(self, bytes start, Py_ssize_t limit, int64_t position, bint gone=*)
    cpdef tuple copies(self, bytes start, Py_ssize_t limit, int64_t position, dict changed)
    cpdef bytes near(self, double part)
    cpdef bytes random_key(self, random_below)

    cdef _walk(
        self, bytes start, bytes stop, Py_ssize_t limit, bint reverse, bint gone, int64_t position,
        list keys, list stored,
    )
    cdef _stored(self, Item* item)
    cdef void _count(self, Item* item, int sign) noexcept
    cdef bint _add(
        self, uint64_t number, const char* key, Py_ssize_t key_size, const char* value,
        Py_ssize_t value_size, int64_t deadline_ms,
    ) except -1
    cdef void _write_over(
        self, Item* item, const char* value, Py_ssize_t size, int64_t deadline_ms, int type_
    ) noexcept
    cdef bint _put(self, bytes key, stored, int64_t deadline_ms, int new_flag) except -1

    cpdef list due(self, int64_t now_ms, Py_ssize_t limit)
    cpdef Py_ssize_t due_count(self, int64_t now_ms) noexcept
    cpdef tuple volatile_at(self, Py_ssize_t at)

    cpdef bint put_hidden(self, bytes key, stored, int64_t pinned) except -1
    cpdef hide_from(self, int64_t since)
    cpdef void keep(self, bytes key) noexcept
    cpdef int64_t hidden_since(self, bytes key) noexcept
    cpdef bint hides(self, int64_t position) noexcept
    cpdef bytes show(self, bytes start, Py_ssize_t limit, int64_t oldest)
    cpdef text(self, bytes key, int64_t now_ms)
