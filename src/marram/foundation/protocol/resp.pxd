cimport cython

from marram.foundation.native.bulks cimport Bulks, write_bulks
from marram.foundation.native.digits cimport decimal, integer_line
from marram.foundation.native.requests cimport take_requests

cdef bint _COMPILED
cdef bytes _CRLF
cdef double _WHOLE
cdef bytes _NULL_2
cdef bytes _NULL_3
cdef Py_ssize_t _TABLE_SIZE
cdef Py_ssize_t _FAST_BYTES
cdef int _ASTERISK
cdef int _DOLLAR
cdef tuple _BULK_LINES
cdef tuple _ARRAY_LINES
cdef dict _BULK_SIZES
cdef dict _ARRAY_COUNTS


cdef class RequestParser:
    cdef public object error
    cdef object _limits
    cdef Py_ssize_t _max_line
    cdef list _args
    cdef Py_ssize_t _missing_args
    cdef Py_ssize_t _request_bytes
    cdef object _bulk
    cdef bytearray _tail
    cdef bint _held
    cdef bint _authenticated
    cdef Py_ssize_t _max_args
    cdef Py_ssize_t _max_bulk
    cdef Py_ssize_t _fast_below

    @cython.locals(commands=list, at=Py_ssize_t)
    cpdef list feed(self, bytes data)

    cdef _choose_path(self)

    @cython.locals(commands=list, at=Py_ssize_t)
    cdef list _feed_slowly(self, bytes data)

    cdef _walk(self, bytes data, Py_ssize_t at, list commands)

    @cython.locals(stop=Py_ssize_t)
    cdef Py_ssize_t _read_count(self, bytes data, Py_ssize_t at) except -1

    @cython.locals(
        end=Py_ssize_t, start=Py_ssize_t, stop=Py_ssize_t, max_line=Py_ssize_t, args=list
    )
    cdef Py_ssize_t _read_args(self, bytes data, Py_ssize_t at) except -1

    cdef Py_ssize_t _fill_bulk(self, bulk, bytes data, Py_ssize_t at) except -1

    @cython.locals(stop=Py_ssize_t)
    cdef Py_ssize_t _read_inline(self, bytes data, Py_ssize_t at) except -1

    cdef Py_ssize_t _keep_line(self, bytes data, Py_ssize_t at, too_big) except -1
    cdef Py_ssize_t _refuse(self, bytes data, Py_ssize_t at, message) except -1
    cdef _hold(self, data)
    cdef Py_ssize_t _fail(self, bytes data, message) except -1
    cdef _drop(self)


cpdef bytes encode(reply, int protocol)

@cython.locals(size=Py_ssize_t, start=Py_ssize_t, head=bytes)
cpdef Py_ssize_t encode_into(list out, reply, int protocol) except -1

@cython.locals(parts=list, start=Py_ssize_t, at=Py_ssize_t)
cpdef list gathered(list pieces, Py_ssize_t long_bytes)

cdef bytes _integer(reply)

@cython.locals(whole="long long")
cpdef bytes format_double(double number)

cdef _write(list out, reply, int protocol, int depth)
cdef bytes _head(bytes mark, Py_ssize_t count, int protocol)
cpdef _write_array(list out, reply, int protocol, int depth)
@cython.locals(size=Py_ssize_t)
cpdef _write_bytes(list out, bytes reply, int protocol, int depth)
cpdef _write_float(list out, double reply, int protocol, int depth)

@cython.locals(count=Py_ssize_t)
cdef _write_packed(list out, Bulks reply, int protocol)

@cython.locals(found=list, at=Py_ssize_t, count=Py_ssize_t)
cdef _write_items(list out, bytes head, items, int protocol, int depth)
