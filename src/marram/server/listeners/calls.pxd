cimport cython

from marram.server.assembly cimport Node
from marram.server.commit cimport Committer
from marram.server.node.session cimport Session


@cython.final
cdef class Call:
    cdef readonly long long position
    cdef public bint has_waited
    cdef public bint is_spoiled_by_wait
    cdef readonly list commits
    cdef long long _depends_on
    cdef long long _acked
    cdef Node _node
    cdef Committer _committer
    cdef Session _session
    cdef object _client
    cdef object _acks
    cdef object _forwarder
    cdef object _headers
    cdef object _is_connected
    cdef bint _is_ended
    cdef object _awaited
    cdef object _forwarding
    cdef str _forwarded_at
    cdef object _work
    cdef object _next_look

    @cython.locals(node=Node)
    cpdef redirection(self, list args, bytes key=*)

    cdef _depend_on(self, long long position, long long before)
    cdef _note_position(self, long long position)

    @cython.locals(committer=Committer, position="long long")
    cdef _begin_wait(self)


@cython.final
cdef class Calls:
    cdef object _forwarder
    cdef str _protocol
    cdef Node _node
    cdef Committer _committer
    cdef readonly object _awaiting_turn

    @cython.locals(node=Node, session=Session, call=Call)
    cpdef Call open(
        self, client, peer_address, local_address, ack_headers, user, headers, is_connected=*
    )

    cpdef log_in(self, header, ends)


cdef bint _has_lost_login(current, earlier) except -1
