cimport cython


cdef class Stream:
    cdef readonly Connection connection
    cdef readonly bint has_request_ended
    cdef readonly bint has_head
    cdef readonly bint is_finished
    cdef readonly object number
    cdef object _h2

    cdef opened(self, headers)
    cdef received(self, bytes data)
    cdef closed(self)
    cdef send_whole(self, head, bytes prefix, bytes body, trailers)
    cdef finish(self, head, trailers)


@cython.final
cdef class Connection:
    cdef object __weakref__
    cdef readonly object loop
    cdef readonly bint has_login
    cdef readonly object h2
    cdef readonly object requests, inflated, replies
    cdef readonly tuple ends
    cdef readonly dict draining
    cdef readonly set answered_early
    cdef readonly bint is_narrow
    cdef object _owner, _backlog, _config, _transport, _input
    cdef dict _streams
    cdef tuple _rooms
    cdef public Py_ssize_t _age_s
    cdef readonly Py_ssize_t _unanswered_bytes
    cdef Py_ssize_t _unacknowledged_bytes, _quiet_s, _offences
    cdef readonly bint _lingers, _is_over
    cdef bint _will_flush, _is_reading, _is_full, _has_had_stream, _is_going_away

    cpdef _parse(self)
    cdef _parse_slice(self, data)

    @cython.locals(stream=Stream)
    cdef _handle_events(self)

    @cython.locals(stream=Stream)
    cdef _deliver(self, number, bytes data, bint is_last)

    cdef _pace_reading(self)
    cdef flush_soon(self)

    @cython.locals(stream=Stream)
    cdef _close_stream(self, number)
