cimport cython
from libc.stdint cimport uint64_t

from marram.api.codecs.objects cimport fill, new_datetime

cdef int _TEXT, _BYTES, _INT
cdef uint64_t _DAY_US, _FIRST_TIME, _STOP_TIME

cpdef list column_of(list rows, Py_ssize_t place)

cpdef list if_all(kind, list column)

@cython.locals(
    found=list, ordinal=uint64_t, at=Py_ssize_t, time=uint64_t, rest=int, year=int, month=int,
    day=int, second=int
)
cpdef list datetimes(list times, list rests)

@cython.locals(data=bytes)
cpdef bint are_alike(list column, bytes header, Py_ssize_t size) except -1

@cython.locals(
    columns=list, column=list, key=bytes, at=Py_ssize_t, end=Py_ssize_t, place=Py_ssize_t,
    last=Py_ssize_t, kind=int, kinds="const unsigned char*", where="const char*"
)
cpdef list read_fields(list keys, Py_ssize_t start, bytes layout)

@cython.locals(end=Py_ssize_t, size=Py_ssize_t, item=bytes, where="const char*")
cdef Py_ssize_t _read_item(bytes key, Py_ssize_t at, int kind, list column) except -1

@cython.locals(
    size=Py_ssize_t, end=Py_ssize_t, offset=Py_ssize_t, small=uint64_t, where="const unsigned char*"
)
cdef Py_ssize_t _read_number(bytes key, Py_ssize_t at, int kind, list column) except -1
