# cython: boundscheck=False, wraparound=False
# The compiled form of grpc_messages.py, which documents it.

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from cpython.unicode cimport PyUnicode_AsUTF8AndSize
from libc.stdint cimport uint64_t
from libc.string cimport memcpy

Field = bytes | str | int | None

cdef enum:
    _PREFIX_BYTES = 5
    _VARINT = 0
    _LENGTH_DELIMITED = 2


def encode_messages(list fields not None, int width, Py_ssize_t at, Py_ssize_t piece_bytes):
    cdef Py_ssize_t stop = at, size = 0
    cdef unsigned char* to
    assert at >= 0 and 0 < width < 16
    while stop + width <= len(fields) and size < piece_bytes:
        size += _message(fields, stop, width, NULL)
        stop += width
    made = PyBytes_FromStringAndSize(NULL, size)
    to = <unsigned char*>PyBytes_AS_STRING(made)
    while at < stop:
        to += _message(fields, at, width, to)
        at += width
    return made, stop


cdef Py_ssize_t _message(list fields, Py_ssize_t at, int width, unsigned char* to) except -1:
    """Write a message with its prefix to `to`, unless that is NULL; return the size of both."""
    cdef Py_ssize_t size = _PREFIX_BYTES, length
    cdef const char* data
    cdef uint64_t number
    cdef int place
    for place in range(width):
        field = fields[at + place]
        if type(field) is bytes:
            data, length = PyBytes_AS_STRING(field), PyBytes_GET_SIZE(field)
            number = length
        elif type(field) is str:
            data = PyUnicode_AsUTF8AndSize(field, &length)
            number = length
        else:
            length = 0
            number = 0 if field is None else <uint64_t>field
        if not number:
            continue
        size = _put(to, size, (place + 1) << 3 | (_LENGTH_DELIMITED if length else _VARINT))
        while number > 0x7F:
            size = _put(to, size, number & 0x7F | 0x80)
            number >>= 7
        size = _put(to, size, number)
        if length and to != NULL:
            memcpy(to + size, data, length)
        size += length
    # The prefix is a byte of 0, for no compression, and four bytes of length.
    for place in range(_PREFIX_BYTES):
        _put(to, place, <uint64_t>(size - _PREFIX_BYTES) >> 8 * (_PREFIX_BYTES - 1 - place))
    return size


cdef inline Py_ssize_t _put(unsigned char* to, Py_ssize_t at, uint64_t byte) noexcept:
    if to != NULL:
        to[at] = <unsigned char>byte
    return at + 1
