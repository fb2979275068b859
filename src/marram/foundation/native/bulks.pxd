from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize
from libc.string cimport memcpy

cpdef Py_ssize_t write_bulks(list out, list items, Py_ssize_t at) except -1


cdef class Bulks:
    cdef readonly int kind
    cdef readonly Py_ssize_t count
    cdef readonly bytes wire


cdef inline size_t bulk_size(size_t size) noexcept nogil:
    """The encoded size of a bulk string of `size` bytes."""
    cdef size_t needs = size + 6
    while size >= 10:
        size //= 10
        needs += 1
    return needs


cdef inline char* put_bulk(char* to, const void* text, size_t size) noexcept nogil:
    """Write a bulk string; returns where it ends."""
    cdef char* stop
    cdef size_t rest = size
    to[0] = 36  # $
    to += 1
    while rest >= 10:
        rest //= 10
        to += 1
    stop, rest = to + 1, size
    while True:
        to[0] = 48 + rest % 10
        rest //= 10
        if not rest:
            break
        to -= 1
    stop[0] = 13
    stop[1] = 10
    memcpy(stop + 2, text, size)
    stop += 2 + size
    stop[0] = 13
    stop[1] = 10
    return stop + 2


cdef inline Bulks bulks_of(int kind, Py_ssize_t count, bytes wire):
    cdef Bulks made = Bulks.__new__(Bulks)
    made.kind = kind
    made.count = count
    made.wire = wire
    return made
