cimport cython

from marram.server.listeners.calls cimport Calls
from marram.server.listeners.grpc cimport wire
from marram.server.listeners.grpc.http2 cimport Connection, Stream


cdef class Rpc(Stream):
    cdef readonly object method
    cdef readonly object user
    cdef readonly dict metadata
    cdef readonly object _handler, _awaited
    cdef RunningRpcs _running
    cdef wire.MessageDecoder _decoder
    cdef object _timer, _more
    cdef bint _is_started, _is_long, _must_cancel

    @cython.locals(request=wire.Request)
    cdef opened(self, headers)

    cdef received(self, bytes data)
    cdef closed(self)
    cdef begin(self)
    cdef _start(self)
    cpdef _step(self, _=*)
    cdef _succeed(self, reply)


@cython.final
cdef class RunningRpcs:
    cdef readonly object config
    cdef readonly dict requests
    cdef readonly object inflating
    cdef readonly set _all
    cdef readonly object _anonymous, _anonymous_reflections, _waiting
    cdef dict _methods
    cdef Calls _calls
    cdef bint _will_begin

    @cython.locals(connection=Connection)
    cdef admit(self, Rpc rpc, wire.Request request)

    cdef remove(self, Rpc rpc)
    cdef start(self, Rpc rpc)

    @cython.locals(rpc=Rpc, left=Py_ssize_t)
    cpdef _begin_some(self)
