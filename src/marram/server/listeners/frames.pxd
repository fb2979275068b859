cimport cython

from marram.server.listeners.resp cimport RespConnection

cdef list _STATS, _LINK
cdef dict _COMMANDS


cdef class FrameConnection(RespConnection):
    cdef object _frames
    cdef object _link_request
    cdef object _max_frame_bytes
    cdef object _stats
    cdef bint _has_requests
    cdef bint _is_logged_in

    cpdef handle_input(self, bytes data)

    @cython.locals(commands=list, key=bytes, value=bytes)
    cdef list _parse(self, bytes data)

    @cython.locals(data=bytes)
    cdef Py_ssize_t _encode(self, list pieces, list request, reply) except -1

    cdef _check_parser(self)
    cpdef _run_rest(self, list todo)
    cdef bint _becomes_link(self, list requests) except -1
