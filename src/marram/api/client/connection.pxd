cimport cython

from marram.foundation.native.sockets cimport receive, send as send_pieces
from marram.foundation.protocol.resp_client cimport ReplyParser, encode_command

cdef Py_ssize_t _SMALL_BYTES

cpdef bytes request_of(call)
cpdef answer_of(call, list replies)

@cython.final
cdef class Connection:
    cdef object __weakref__
    cdef readonly object target, address, forks, topology, patience
    cdef public object timeout_s, permit, versions, _poll
    cdef readonly object _socket
    cdef object _made_in, _timeout_s
    cdef ReplyParser _parser
    cdef int _fd
    cdef bint _is_closing
    cdef bint _is_hung_up
    cdef public bint may_finish

    @cython.locals(replies=list)
    cpdef list exchange(self, bytes request, Py_ssize_t count, double extra_s=*)
    cdef _set_timeout(self, timeout_s)
    @cython.locals(sent=Py_ssize_t)
    cdef _send_small(self, bytes request)
    cdef _await_reply(self, double extra_s)
    cdef _wait(self, poll, double extra_s)
    cdef _read(self, list replies)
