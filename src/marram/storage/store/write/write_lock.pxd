cimport cython

from marram.storage.store.commit.group_commit cimport GroupCommit

@cython.final
cdef class Ticket:
    cdef readonly bint is_exclusive, is_granted
    cdef readonly object resource
    cdef public object wake

    cpdef grant(self)

@cython.final
cdef class WriteLock:
    cdef readonly object _env, _on_change, _queue
    cdef public object successor
    cdef set _granted
    cdef GroupCommit _group_commit
    cdef bint _is_held

    @cython.locals(ticket=Ticket)
    cdef _grant(self)
    cdef _set_held(self, bint is_held)
