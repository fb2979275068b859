cimport cython

from marram.storage.store.write.writer cimport Writer

@cython.final
cdef class Ticket:
    cdef readonly bint is_exclusive, is_granted
    cdef public object wake

@cython.final
cdef class WriteLock:
    cdef readonly object _env, _queue
    cdef public object successor
    cdef set _granted
    cdef Writer _writer

    @cython.locals(ticket=Ticket)
    cdef _grant(self)

cpdef write_lock_of(env, Writer writer)
