cimport cython
from libc.stdint cimport int64_t

cdef class Keyspace:
    cdef public dict history
    cdef public set ghosts
    cdef readonly int64_t kept_at
    cdef int64_t _new_key_sequence
    cdef tuple _new_key_link

    cpdef get(self, bytes key)

    cpdef _vanish(self, bytes ghost)

    @cython.locals(link=tuple)
    cpdef get_at(self, bytes key, int64_t position)

    @cython.locals(link=tuple)
    cdef _remember(self, bytes key, int64_t sequence, int64_t pinned)

@cython.locals(link=tuple)
cpdef stored_at(tuple link, object stored, int64_t position)
