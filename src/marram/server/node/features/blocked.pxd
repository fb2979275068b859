cimport cython

from marram.server.node.features.watches cimport affected_keys
from marram.server.node.command_table cimport CommandEntry
from marram.server.node.session cimport Session
from marram.server.node.state cimport NodeState
from marram.storage.store.keyspace_reader cimport KeyspaceReader


@cython.final
cdef class _Waiter:
    cdef readonly Session session
    cdef readonly object awaited
    cdef readonly tuple command
    cdef readonly dict key_ids
    cdef readonly object deferred
    cdef public object timer


@cython.final
cdef class BlockedCommands:
    cdef readonly dict by_key
    cdef readonly object ready
    cdef object _on_change
    cdef dict _by_key
    cdef dict _by_session
    cdef dict _alarms
    cdef NodeState _node
    cdef object _notices
    cdef object _tracking
    cdef object _append
    cdef object _resume
    cdef bint _is_serving

    cpdef note(self, changes)

    @cython.locals(node=NodeState)
    cpdef serve(self)

    cdef bint _may_unblock(self, change, key_id) except -1

    @cython.locals(tried=set, waiters=list)
    cdef _serve_queue(self, queue, bytes key)

    @cython.locals(node=NodeState, entry=CommandEntry, reader=KeyspaceReader, is_step=bint)
    cdef bint _serve(self, _Waiter waiter, bytes key) except -1

    @cython.locals(node=NodeState, session=Session)
    cdef _retry(self, _Waiter waiter, bytes key)

    cdef _try(self, Session session, awaited, keys)
    cdef _forget(self, _Waiter waiter)


cdef bint _is_nothing(reply) except -1
