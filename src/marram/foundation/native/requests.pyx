# cython: boundscheck=False, wraparound=False, cdivision=True
# The compiled form of requests.py, which documents it. It allocates only the arguments.
#
# A bytes object always ends with a hidden zero byte, which is neither a digit nor a CR. So a header
# can be read without checking for the end of the data.

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from cpython.object cimport PyObject
from libc.string cimport memcmp

cdef extern from "Python.h":
    # The first returns a new reference, and the second steals one.
    PyObject* new_bytes "PyBytes_FromStringAndSize"(const char* text, Py_ssize_t size) except NULL
    void set_item "PyList_SET_ITEM"(list items, Py_ssize_t at, PyObject* item)
    list new_list "PyList_New"(Py_ssize_t size)
    void Py_INCREF(PyObject* item)

cdef enum:
    _MOST = 1024
    _LONGEST = 1 << 30  # the limit for a bulk string, in bytes; a single read is shorter
    _PLACES = 64  # entries in the cache of command names, which all clients share
    _NAME_BYTES = 16

MOST = _MOST

cdef list _names = [b""] * _PLACES
cdef dict _known = {}


cpdef bytes name_of(bytes name):
    return _known.setdefault(name, name)


cpdef Py_ssize_t take_requests(bytes data, list commands) except -1:
    cdef const char* start = PyBytes_AS_STRING(data)
    cdef const char* end = start + PyBytes_GET_SIZE(data)
    cdef const char* taken = start
    cdef const char* at
    cdef Py_ssize_t count, size, index
    cdef list args
    while taken[0] == 42:  # *
        at = _number(taken + 1, _MOST, &count)
        if at == NULL or not count:
            break
        args = new_list(count)
        index = 0
        while at[0] == 36:  # $
            at = _number(at + 1, _LONGEST, &size)
            if at == NULL or end - at < size + 2 or at[size] != 13 or at[size + 1] != 10:
                break
            set_item(args, index, new_bytes(at, size) if index else _name(at, size))
            at += size + 2
            index += 1
            if index == count:
                break
        if index < count:
            break
        commands.append(args)
        taken = at
    return taken - start


cdef inline const char* _number(const char* at, Py_ssize_t limit, Py_ssize_t* found) noexcept:
    """Read a number below `limit` and its CRLF; return where they end, or NULL if invalid."""
    cdef unsigned int digit = at[0] - 48
    cdef Py_ssize_t number = digit
    if digit > 9:
        return NULL
    while True:
        at += 1
        digit = at[0] - 48
        if digit > 9:
            break
        number = 10 * number + digit
        if number < 10 or number >= limit:  # it began with a zero, or is too large
            return NULL
    found[0] = number
    return at + 2 if at[0] == 13 and at[1] == 10 else NULL


cdef inline PyObject* _name(const char* text, Py_ssize_t size) except NULL:
    """A command's name as bytes: usually the cached object from an earlier command."""
    cdef Py_ssize_t place = (text[0] + text[size - 1] + size) & (_PLACES - 1) if size else 0
    cdef bytes name = _names[place]
    if PyBytes_GET_SIZE(name) != size or memcmp(PyBytes_AS_STRING(name), text, size):
        name = text[:size]
        if size <= _NAME_BYTES:
            name = _names[place] = _known.get(name, name)
    Py_INCREF(<PyObject*>name)
    return <PyObject*>name
