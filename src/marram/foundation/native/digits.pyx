# cython: boundscheck=False, wraparound=False, cdivision=True
# The compiled form of digits.py, which documents it.

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.string cimport memcpy

cdef extern from "Python.h":
    long long PyLong_AsLongLongAndOverflow(object number, int* beyond) except? -1

cdef tuple _lines = tuple([b":%d\r\n" % number for number in range(1024)])


cpdef bytes decimal(bytes before, long long number, bytes after):
    cdef char text[20]
    cdef char* end = text + 20
    cdef char* at = digits_before(end, number if number >= 0 else 0 - <word>number)
    cdef Py_ssize_t head = PyBytes_GET_SIZE(before), tail = PyBytes_GET_SIZE(after)
    cdef bytes made
    if number < 0:
        at -= 1
        at[0] = 45  # -
    made = PyBytes_FromStringAndSize(NULL, head + (end - at) + tail)
    memcpy(PyBytes_AS_STRING(made), PyBytes_AS_STRING(before), head)
    memcpy(PyBytes_AS_STRING(made) + head, at, end - at)
    memcpy(PyBytes_AS_STRING(made) + head + (end - at), PyBytes_AS_STRING(after), tail)
    return made


cpdef bytes integer_line(number):
    cdef int beyond = 0
    cdef long long value = PyLong_AsLongLongAndOverflow(number, &beyond)
    if beyond:
        return None
    return _lines[value] if 0 <= value < 1024 else decimal(b":", value, b"\r\n")


cpdef bytes entry_id(word ms, word number):
    cdef unsigned char made[16]
    cdef int at
    for at in range(7, -1, -1):
        made[at], made[8 + at] = ms & 255, number & 255
        ms >>= 8
        number >>= 8
    return PyBytes_FromStringAndSize(<char*>made, 16)


cpdef bytes next_id(bytes id_):
    cdef char made[16]
    cdef int at = 15
    if PyBytes_GET_SIZE(id_) != 16:
        raise ValueError("a stream entry's id must be 16 bytes long")
    memcpy(made, PyBytes_AS_STRING(id_), 16)
    while at >= 0 and made[at] == <char>255:
        made[at] = 0
        at -= 1
    if at < 0:
        return id_
    made[at] += 1
    return PyBytes_FromStringAndSize(made, 16)


cpdef bytes id_text(bytes id_):
    cdef const unsigned char* given = <const unsigned char*>PyBytes_AS_STRING(id_)
    cdef char text[41]
    cdef char* end = text + 41
    cdef char* at
    cdef word ms = 0, number = 0
    cdef int place
    if PyBytes_GET_SIZE(id_) != 16:
        raise ValueError("a stream entry's id must be 16 bytes long")
    for place in range(8):
        ms, number = ms << 8 | given[place], number << 8 | given[8 + place]
    at = digits_before(end, number) - 1
    at[0] = 45  # -
    at = digits_before(at, ms)
    return PyBytes_FromStringAndSize(at, end - at)
