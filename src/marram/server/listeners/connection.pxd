cimport cython
from marram.foundation.protocol.resp cimport encode, gathered
from marram.server.assembly cimport Node, Traffic
from marram.server.node.session cimport Session
from marram.server.commit cimport Committer, PendingReplies
from marram.storage.store.commit.positions cimport LogPositions

cdef long long _NOT_KNOWN


@cython.final
cdef class Pushes:
    cdef object _loop
    cdef list _due
    cdef object _message
    cdef bytes _wire_2
    cdef bytes _wire_3

    cdef bytes encoded(self, message, int protocol)
    cdef flush_soon(self, Connection connection)
    @cython.locals(due=list, connection=Connection)
    cpdef _flush(self)


@cython.final
cdef class _Held:
    cdef readonly bytes data
    cdef readonly long long position
    cdef readonly long long heartbeat
    cdef readonly Py_ssize_t replies
    cdef readonly long long earliest
    cdef readonly bint may_have_push


cdef class Connection(PendingReplies):
    cdef readonly Session session
    cdef object _registry
    cdef Node _node
    cdef Committer _committer
    cdef LogPositions _positions
    cdef Traffic _traffic
    cdef Pushes _pushes
    cdef readonly object transport
    cdef readonly int stalled
    cdef bint _reading
    cdef bint _reads_past_limit
    cdef object _deadlock_timer
    cdef Py_ssize_t _unsent_before
    cdef bint _eof
    cdef object _has_ended
    cdef bint _is_finishing
    cdef list _todo
    cdef object _unread
    cdef list _out
    cdef Py_ssize_t _out_bytes
    cdef Py_ssize_t _out_replies
    cdef long long _out_position
    cdef long long _out_since
    cdef Py_ssize_t _sure_pieces
    cdef Py_ssize_t _sure_replies
    cdef bint _flushing
    cdef bint _may_have_push
    cdef list _held
    cdef Py_ssize_t _held_bytes
    cdef Py_ssize_t _stretch_bytes
    cdef long long _stretch_position
    cdef long long _resumes_at
    cdef Py_ssize_t _age_s
    cdef Py_ssize_t _idle_s
    cdef Py_ssize_t _slow_s

    cpdef data_received(self, bytes data)
    cpdef handle_input(self, bytes data)
    cpdef _run(self, list requests)
    cpdef bytes _unknown_outcome(self, Py_ssize_t replies, why=*)
    cpdef bytes _too_many(self)
    cpdef _push(self, reply, long long position)
    cpdef _limits(self)
    @cython.locals(held=list, first=_Held)
    cpdef release(self, long long committed)
    cdef bint _may_send(self, _Held entry, long long committed)
    @cython.locals(held=list, parts=list, entry=_Held, size=Py_ssize_t)
    cdef _write_held(self, long long committed)
    cpdef give_up(self, long long first, long long last)
    cdef _replace_by_errors(self, _Held entry, str why)

    cpdef Py_ssize_t unsent_bytes(self) except -1
    cdef Py_ssize_t _buffered_bytes(self) except -1
    cdef bint _is_closing(self) except -1

    cdef _add(self, bytes data, long long position, Py_ssize_t replies)

    @cython.locals(
        out=list, size=Py_ssize_t, replies=Py_ssize_t, sure=Py_ssize_t, is_first=bint,
        position="long long", heartbeat="long long",
    )
    cpdef flush(self)

    cdef _write_pieces(self, list pieces, Py_ssize_t size)
    cdef _write(self, bytes data)

    @cython.locals(entry=_Held)
    cdef _hold(self, long long position, long long heartbeat, bytes data, Py_ssize_t replies)
    cdef _keep_pace(self, Py_ssize_t size_bytes)
    cdef bint _is_ahead(self) except -1
    @cython.locals(hard_bytes="long long")
    cdef _queue_push(self, message, long long position)
    cpdef flush_pushes(self)
    cpdef _resume(self, int reason)
    cdef _end_with_reply(self)
    cdef _handle_last_request(self, bytes data)
    cdef buffer_input(self, bytes data)
    cdef _start_reading(self)
    cdef _cancel_deadlock_check(self)
    cdef _stop_requests(self)
    cpdef _run_rest(self, list todo)
    cdef _deferred_over(self)
    cdef bint _is_turn_over(self) except -1
    cdef _end_turn(self, list rest)
    cdef _close_if_done(self)
    cpdef _idle_limit_s(self)
    cdef _check_output(self)
    cdef _cut_off(self, str reason)
    cpdef bint _is_abandoned(self) except -1
    cpdef _unparsed_bytes(self)

