# cython: boundscheck=False, wraparound=False, cdivision=True
# The compiled form of rdb_items.py, which documents it.

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport int64_t, uint32_t, uint64_t
from libc.stdlib cimport free
from libc.string cimport memcpy

from marram.foundation.native.pieces cimport byte, sized, u32_at

cdef enum:
    _LENGTH_BYTES = 9  # the longest length


def length_of(uint64_t count):
    cdef byte made[_LENGTH_BYTES]
    return PyBytes_FromStringAndSize(<char*>made, _put_length(made, count) - made)


def string_of(bytes data not None):
    cdef const byte* text = <byte*>PyBytes_AS_STRING(data)
    cdef byte made[_LENGTH_BYTES]
    cdef byte* end = _put_integer(made, text, PyBytes_GET_SIZE(data))
    if end is NULL:
        return length_of(PyBytes_GET_SIZE(data)) + data
    return PyBytes_FromStringAndSize(<char*>made, end - made)


cpdef Py_ssize_t skip_items(bytes ops, size_t at, uint32_t count) except -1:
    cdef const byte* start = <byte*>PyBytes_AS_STRING(ops)
    cdef size_t end = len(ops)
    for _ in range(count):
        if at > end or end - at < 4 or u32_at(start + at) > end - at - 4:
            raise ValueError("an item passes the end")
        at += 4 + <size_t>u32_at(start + at)
    return at


def strings_of(bytes ops not None, size_t at, uint32_t count, bint is_scored):
    cdef size_t stop = skip_items(ops, at, count), size
    cdef const byte* item = <byte*>PyBytes_AS_STRING(ops) + at
    cdef const byte* score = NULL
    cdef byte* made = <byte*>sized(NULL, stop - at + count + 1)  # an item grows by a byte at most
    cdef byte* to = made
    cdef int place
    try:
        for _ in range(count):
            size, item = u32_at(item), item + 4
            if is_scored and score is NULL:
                score = item
                if size != 8:
                    break
            else:
                to = _put_string(to, item, size)
                if is_scored:
                    for place in range(8):
                        to[place] = score[7 - place]
                    to, score = to + 8, NULL
            item += size
        if score is not NULL:
            raise ValueError("each member must have a score of eight bytes")
        return PyBytes_FromStringAndSize(<char*>made, to - made)
    finally:
        free(made)


cdef inline byte* _put_length(byte* to, uint64_t count) noexcept:
    cdef int more = 0 if count < 1 << 6 else 1 if count < 1 << 14 else 8 if count >> 32 else 4
    cdef int place
    to[0] = count if more == 0 else 0x40 | count >> 8 if more == 1 else 0x80 | (more == 8)
    for place in range(more):
        to[more - place] = count >> 8 * place & 0xFF
    return to + 1 + more


cdef inline byte* _put_integer(byte* to, const byte* text, size_t size) noexcept:
    """Write a string in the integer form, if it has one; otherwise return NULL."""
    cdef size_t first = size > 1 and text[0] == b"-", place
    cdef int64_t value = 0, most
    cdef size_t width
    if not 0 < size <= 11 or (text[first] == b"0" and size > 1):
        return NULL
    for place in range(first, size):
        if not b"0" <= text[place] <= b"9":
            return NULL
        value = 10 * value + text[place] - 48
    # In two's complement, the magnitude of a negative number may be one larger.
    most = value - <int64_t>first
    if most >> 31:
        return NULL
    width = 4 if most >> 15 else 2 if most >> 7 else 1
    value = -value if first else value
    to[0] = 0xC0 + width // 2
    for place in range(width):
        to[1 + place] = <uint64_t>value >> 8 * place & 0xFF
    return to + 1 + width


cdef inline byte* _put_string(byte* to, const byte* text, size_t size) noexcept:
    cdef byte* end = _put_integer(to, text, size)
    if end is not NULL:
        return end
    to = _put_length(to, size)
    memcpy(to, text, size)
    return to + size
