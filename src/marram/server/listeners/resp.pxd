cimport cython
from libc.stdint cimport int64_t

from marram.foundation.native.sockets cimport Polled, pause, ready, receive, send
from marram.foundation.protocol.resp cimport RequestParser, encode_into
from marram.server.commit cimport Committer
from marram.server.listeners.connection cimport Connection
from marram.server.assembly cimport Node
from marram.server.node.session cimport Session
from marram.storage.store.clock cimport ask
from marram.storage.store.commit.positions cimport LogPositions

cdef bytes _OWN_CLIENT
cdef object Deferred
cdef object ErrorReply
cdef int _READ
cdef int _WRITE
cdef int _BROKEN
cdef Py_ssize_t _RECEIVE_BYTES
cdef Py_ssize_t _FEW
cdef Py_ssize_t _CROWD
cdef long long _CLOSE_NS
cdef int _GATHER_NS
cdef Py_ssize_t _SHARERS_MAX
cdef int _BACKOFF_MAX
cdef int _CLOSING
cdef Py_ssize_t _GATHER_BYTES
cdef Py_ssize_t _OUT_HIGH_BYTES
cdef Py_ssize_t _TURN_REQUESTS
cdef Py_ssize_t _SEND_BYTES
cdef Py_ssize_t _LONG_SEND_BYTES
cdef Py_ssize_t _UNTIMED
cdef object _NO_REPLY
cdef object _OK
cdef bytes _OK_WIRE


cdef class RespConnection(Connection):
    cdef RequestParser _parser
    cdef bint _authenticated
    cdef bint _is_new
    cdef EpollTransport _epoll_transport

    @cython.locals(parser=RequestParser, committer=Committer)
    cpdef handle_input(self, bytes data)

    @cython.locals(
        node=Node, session=Session, positions=LogPositions, out=list, count=Py_ssize_t,
        at=Py_ssize_t, expected=Py_ssize_t, position="long long", transport=EpollTransport,
        may_be_slow=bint, request=list, queued=Py_ssize_t,
    )
    cpdef _run(self, list requests)

    cdef Py_ssize_t _encode(self, list pieces, list request, reply) except -1
    cdef Py_ssize_t _buffered_bytes(self) except -1
    cdef bint _is_closing(self) except -1
    cdef _end_sure_replies(self, bint only_queued)
    cdef answer(self)

    @cython.locals(transport=EpollTransport, out=list, size=Py_ssize_t)
    cpdef flush(self)

    cdef _check_parser(self)
    cpdef _reply(self, list request, reply, long long position)


@cython.final
cdef class EpollTransport(Polled):
    cdef EpollListener listener
    cdef long long last_round
    cdef object _sock
    cdef RespConnection _connection
    cdef int _watched
    cdef bint _is_reading
    cdef bint _is_closing
    cdef bint _is_lost
    cdef bint _is_full
    cdef object _unsent
    cdef Py_ssize_t _unsent_bytes
    cdef Py_ssize_t _high

    cpdef write(self, bytes data)

    @cython.locals(took=Py_ssize_t)
    cdef write_all(self, list pieces, Py_ssize_t size)

    cpdef Py_ssize_t get_write_buffer_size(self) except -1
    cpdef bint is_closing(self) except -1
    cpdef abort(self)

    cdef bint expect_input(self) noexcept

    @cython.locals(events=int, data=bytes, connection=RespConnection)
    cdef handle_events(self)

    @cython.locals(took=Py_ssize_t)
    cdef _send_more(self)
    cdef list _next_pieces(self)

    @cython.locals(wanted=int)
    cdef watch(self)

    cdef _check_unsent(self)
    cdef _lose(self, error)


@cython.final
cdef class EpollListener:
    cdef readonly tuple sockets
    cdef readonly object loop
    cdef bint in_turn
    cdef list to_answer
    cdef object _factory
    cdef Py_ssize_t _backlog
    cdef Committer _committer
    cdef dict _by_fd
    cdef long long _round
    cdef long long _round_ns
    cdef Py_ssize_t _round_clients
    cdef Py_ssize_t _active
    cdef int _skips
    cdef int _backoff
    cdef bint _is_crowd
    cdef bint _is_open
    cdef object _epoll

    @cython.locals(committer=Committer, positions=LogPositions, to_answer=list)
    cpdef turn(self)

    @cython.locals(transport=EpollTransport)
    cdef bint _serve_only_client(self) except -1

    @cython.locals(transports=list, expected=Py_ssize_t, missing=Py_ssize_t)
    cdef _serve_all(self)

    @cython.locals(
        committer=Committer, may_wait=bint, left_ns="long long", limit_ns="long long",
        step_ns="long long", began_ns="long long", transports=list,
    )
    cdef _delay_commit(self, Py_ssize_t missing)

    @cython.locals(transport=EpollTransport)
    cdef _count(self, list transports)

    @cython.locals(transport=EpollTransport)
    cdef _serve(self, list transports)

    @cython.locals(connection=RespConnection)
    cdef _answer(self, list connections)

    cdef bint _is_quick(self) except -1
    cdef int64_t _now_ns(self) except? -1

    cdef watch(self, int fd, int before, int wanted)
    cdef forget(self, int fd)
    cdef _close_if_unused(self)
    cdef _report(self, transport, error)
