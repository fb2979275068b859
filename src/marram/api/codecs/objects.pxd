# The compiled form of objects.py, which documents it.

from cpython.buffer cimport PyBUF_WRITABLE, PyBuffer_Release, PyObject_GetBuffer
from cpython.bytes cimport PyBytes_AS_STRING
from cpython.datetime cimport PyDateTimeAPI, datetime_new, import_datetime
from libc.string cimport memcpy


cdef inline new_datetime(int year, int month, int day, int second, int microsecond, zone):
    if PyDateTimeAPI == NULL:
        import_datetime()
    return datetime_new(
        year, month, day, second // 3600, second // 60 % 60, second % 60, microsecond, zone
    )


cdef inline int fill(array, bytes data, Py_ssize_t start) except -1:
    cdef Py_buffer view
    PyObject_GetBuffer(array, &view, PyBUF_WRITABLE)
    try:
        if start < 0 or view.len != len(data) - start:
            raise ValueError("the array and the data differ in size")
        memcpy(view.buf, PyBytes_AS_STRING(data) + start, view.len)
    finally:
        PyBuffer_Release(&view)
    return 0
