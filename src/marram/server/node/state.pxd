cimport cython
from marram.server.node.command_table cimport CommandEntry
from marram.server.node.session cimport Session
from marram.storage.store.clock cimport StoreClock


cdef class Execution:
    cdef public bint writes
    cdef readonly list messages
    cdef readonly set touched


cdef class NodeState:
    cdef public Session session
    cdef public long long reply_position
    cdef public long long now_ms
    cdef readonly bint needs_checks
    cdef readonly bint is_observed
    cdef public bint is_member
    cdef public object store
    cdef public object settings
    cdef public object env
    cdef readonly bint closed
    cdef readonly object commands
    cdef readonly object clients
    cdef readonly dict errors
    cdef readonly tuple disk_refusal
    cdef readonly object loop
    cdef readonly object role
    cdef readonly object router
    cdef public Execution execution
    cdef public Session script_caller
    cdef list _readers
    cdef Py_ssize_t _max_key_bytes
    cdef StoreClock _clock
    cdef dict _spellings

    cpdef begin_turn(self)
    cpdef select(self, Session session, Py_ssize_t keyspace)

    @cython.locals(entry=CommandEntry)
    cpdef CommandEntry find(self, list args)

    cpdef check_keys(self, CommandEntry entry, list args)

    @cython.locals(arg=bytes)
    cdef bint _has_invalid_key_length(self, list args) except -1

    cpdef depend_on(self, long long position)
    cdef _error(self, refusal)
