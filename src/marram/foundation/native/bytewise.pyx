# cython: boundscheck=False, wraparound=False, cdivision=True
# The compiled form of bytewise.py, which documents it.

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize
from libc.stdint cimport uint64_t
from libc.string cimport memcpy, memset

cdef extern from "string.h":
    const void* memmem(const void* data, size_t size, const void* part, size_t part_size)

cdef enum:
    _AND, _OR, _XOR

AND, OR, XOR = <int>_AND, <int>_OR, <int>_XOR


cdef inline unsigned char* _start(bytes data) noexcept:
    return <unsigned char*>PyBytes_AS_STRING(data)


cdef inline uint64_t _word(const unsigned char* at) noexcept:
    """Eight bytes at any alignment."""
    cdef uint64_t word
    memcpy(&word, at, 8)
    return word


cdef inline uint64_t _ones(uint64_t word) noexcept:
    # Not every x86-64 has an instruction for this, so the compiler's built-in would be a call.
    word -= word >> 1 & 0x5555555555555555ULL
    word = (word & 0x3333333333333333ULL) + (word >> 2 & 0x3333333333333333ULL)
    return ((word + (word >> 4)) & 0x0F0F0F0F0F0F0F0FULL) * 0x0101010101010101ULL >> 56


cdef inline uint64_t _applied(int operation, uint64_t one, uint64_t other) noexcept:
    return one & other if operation == _AND else one | other if operation == _OR else one ^ other


cpdef Py_ssize_t find(bytes data, bytes part, Py_ssize_t start, Py_ssize_t stop) except -2:
    cdef const unsigned char* found
    if len(part) > min(stop, len(data)) - start:
        return -1
    found = <const unsigned char*>memmem(
        _start(data) + start, min(stop, len(data)) - start, _start(part), len(part)
    )
    return -1 if found == NULL else found - _start(data)


cpdef Py_ssize_t skip(bytes data, unsigned char byte, Py_ssize_t start, Py_ssize_t stop) except -1:
    cdef const unsigned char* text = _start(data)
    cdef uint64_t run = byte * 0x0101010101010101ULL
    stop = min(stop, len(data))
    while start <= stop - 8 and _word(text + start) == run:
        start += 8
    while start < stop and text[start] == byte:
        start += 1
    return min(start, stop)


cpdef long long count_ones(bytes data, Py_ssize_t start, Py_ssize_t stop) except -1:
    cdef const unsigned char* text = _start(data)
    cdef long long count = 0
    stop = min(stop, len(data))
    while start <= stop - 8:
        count += _ones(_word(text + start))
        start += 8
    while start < stop:
        count += _ones(text[start])
        start += 1
    return count


cpdef list histogram(bytes data, Py_ssize_t values):
    cdef const unsigned char* text = _start(data)
    cdef Py_ssize_t counts[256]
    cdef Py_ssize_t size = len(data), at = 0, stop, zeros = 0
    memset(counts, 0, sizeof(counts))
    while at < size:
        stop = skip(data, 0, at, size)
        zeros += stop - at
        at, stop = stop, min(stop + 16, size)
        while at < stop:
            counts[text[at]] += 1
            at += 1
    counts[0] += zeros
    return [counts[at] for at in range(min(values, 256))]


cpdef bytes inverted(bytes data):
    cdef Py_ssize_t size = len(data), at = 0
    cdef bytes made = PyBytes_FromStringAndSize(NULL, size)
    cdef const unsigned char* text = _start(data)
    cdef unsigned char* to = _start(made)
    cdef uint64_t word
    while at <= size - 8:
        word = ~_word(text + at)
        memcpy(to + at, &word, 8)
        at += 8
    while at < size:
        to[at] = ~text[at]
        at += 1
    return made


cpdef bytes combined(int operation, list sources):
    cdef Py_ssize_t size = 0, length, at
    cdef bytes made, source
    cdef const unsigned char* text
    cdef unsigned char* to
    cdef uint64_t word
    for source in sources:
        size = max(size, len(source))
    made = PyBytes_FromStringAndSize(NULL, size)
    to = _start(made)
    memset(to, 0xFF if operation == _AND else 0, size)
    for source in sources:
        text, length, at = _start(source), len(source), 0
        while at <= length - 8:
            word = _applied(operation, _word(to + at), _word(text + at))
            memcpy(to + at, &word, 8)
            at += 8
        while at < length:
            to[at] = _applied(operation, to[at], text[at])
            at += 1
        if operation == _AND and length < size:
            memset(to + length, 0, size - length)
            size = length
    return made
