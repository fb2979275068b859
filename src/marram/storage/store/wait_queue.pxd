cimport cython
from libc.stdint cimport int64_t

from marram.foundation.native.gate cimport Gate, open_all
from marram.storage.store.clock cimport ask


@cython.final
cdef class Turn:
    cdef public int64_t sequence
    cdef public bint is_local
    cdef public int64_t deadline_ns
    cdef public bint has_waited
    cdef public Gate gate
    cdef public bint is_lost
    cdef public bint may_be_busy
    cdef public unsigned long thread

    cpdef bint sleep(self, int64_t timeout_ns) except -1

    @cython.locals(deadline_ns=int64_t)
    cpdef bint rest(self, object monotonic_ns) except -1

    cpdef check_hope(self, object failure, int64_t last)


@cython.final
cdef class WaitQueue:
    cdef readonly dict listeners
    cdef readonly list turns
    cdef unsigned long _main
    cdef Py_ssize_t _expected
    cdef int64_t _served_ns
    cdef int64_t _return_ns

    @cython.locals(other=Turn)
    cpdef add(self, Turn turn)

    cpdef notify(self)

    cpdef note_served(self, object monotonic_ns)

    cpdef bint lacks_some(self, bint is_writing, object monotonic_ns) except -1

    @cython.locals(most_ns=int64_t, until_ns=int64_t)
    cpdef bint is_to_wait(self, Turn turn, object figures, object monotonic_ns) except -1

    cdef _note_return(self, object monotonic_ns)

    cpdef remove(self, Turn turn)

    @cython.locals(turn=Turn)
    cpdef lose_after(self, int64_t sequence)

    @cython.locals(turns=list, asleep=list, woken=list, heir=Turn, turn=Turn, reached=int64_t)
    cpdef Turn wake(self, int64_t durable, int64_t committed, bint is_free, bint is_over)

    @cython.locals(heir=Turn, turn=Turn)
    cdef Turn _heir(self, int64_t durable)


@cython.locals(turn=Turn)
cdef _wake_all(list turns)
