# Elements as bytes: reading and writing the items of an op, and writing a reply.
#
# Threading: none of its own.

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize
from cpython.object cimport PyObject
from libc.stdint cimport uint32_t
from libc.stdlib cimport free
from libc.string cimport memcpy

from marram.foundation.native.bulks cimport Bulks, bulk_size, bulks_of, put_bulk
from marram.foundation.native.pieces cimport Seen, byte, see, u32_at, write_u32

cdef extern from "Python.h":
    # The first returns a new reference, and the second steals one.
    PyObject* new_bytes "PyBytes_FromStringAndSize"(const char* text, Py_ssize_t size) except NULL
    void set_item "PyList_SET_ITEM"(list items, Py_ssize_t at, PyObject* item)
    list new_list "PyList_New"(Py_ssize_t size)


cdef inline list op_items(const byte* start, Py_ssize_t* at, Py_ssize_t end):
    """Decode the items of the op at offset `at[0]`, and advance the offset past it."""
    if end - at[0] < 5:
        raise ValueError("an op is cut short")
    at[0] += 5
    return some_items(start, at, end, u32_at(start + at[0] - 4))


cdef inline list some_items(const byte* start, Py_ssize_t* at, Py_ssize_t end, uint32_t count):
    """Decode `count` items at offset `at[0]`, and advance the offset past them."""
    cdef Py_ssize_t here = at[0], size
    cdef uint32_t place
    cdef list items
    if count > (end - here) // 4:
        raise ValueError(f"{count} items cannot fit")
    items = new_list(count)
    for place in range(count):
        if end - here < 4:
            raise ValueError("an item is cut short")
        size = u32_at(start + here)
        here += 4
        if size > end - here:
            raise ValueError("an item passes the end")
        set_item(items, place, new_bytes(<char*>start + here, size))
        here += size
    at[0] = here
    return items


cdef inline byte* put_item(byte* to, const byte* text, size_t size) noexcept:
    write_u32(to, size)
    memcpy(to + 4, text, size)
    return to + 4 + size


cdef inline Bulks reply_of(const byte** elements, Py_ssize_t count, int halves, int kind):
    """Encode elements as a reply, and free the array `elements`."""
    cdef Seen it
    cdef Py_ssize_t at
    cdef size_t size = 0
    cdef bytes made
    cdef char* to
    try:
        for at in range(count):
            see(elements[at], &it)
            if halves & 1:
                size += bulk_size(it.name_size)
            if halves & 2:
                size += bulk_size(it.value_size)
        made = PyBytes_FromStringAndSize(NULL, size)
        to = PyBytes_AS_STRING(made)
        for at in range(count):
            see(elements[at], &it)
            if halves & 1:
                to = put_bulk(to, it.name, it.name_size)
            if halves & 2:
                to = put_bulk(to, it.value, it.value_size)
    finally:
        free(elements)
    return bulks_of(kind, count * (2 if halves == 3 else 1), made)
