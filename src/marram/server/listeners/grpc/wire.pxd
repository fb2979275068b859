cimport cython


@cython.final
cdef class Request:
    cdef readonly bytes path
    cdef readonly object timeout_s
    cdef readonly bytes encoding
    cdef readonly dict metadata


@cython.locals(name=bytes, value=bytes, size=Py_ssize_t)
cpdef Request read_request(headers)

cpdef bytes prefix_of(bytes message)


@cython.final
cdef class MessageDecoder:
    cdef readonly Py_ssize_t announced_bytes
    cdef bytearray _buffer
    cdef bytes _encoding
    cdef Py_ssize_t _end
    cdef object _max_bytes

    cpdef bint feed(self, bytes data) except -1

    @cython.locals(end=Py_ssize_t)
    cpdef take(self)

    @cython.locals(size="long long", end="long long")
    cdef Py_ssize_t _end_of_message(self) except -1
