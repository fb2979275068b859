cimport cython
from libc.stdint cimport int64_t

from marram.foundation.native.gate cimport Gate, open_all
from marram.storage.store.clock cimport ask


@cython.final
cdef class Waiter:
    cdef public int64_t sequence
    cdef public bint is_local
    cdef public int64_t deadline_ns
    cdef public int64_t delay_until_ns
    cdef public bint has_delayed
    cdef public Gate gate
    cdef public bint is_lost
    cdef public bint may_be_busy
    cdef public unsigned long thread

    cpdef bint wants_log(self) noexcept

    cpdef bint is_asleep(self) noexcept

    @cython.locals(gate=Gate, until_ns=int64_t)
    cpdef bint sleep(self, object monotonic_ns) except -1

    cpdef check_reachable(self, object failure, int64_t last)


@cython.final
cdef class WaitQueue:
    cdef readonly list waiters
    cdef readonly dict listeners
    cdef unsigned long _main
    cdef Py_ssize_t _expected
    cdef int64_t _served_ns
    cdef int64_t _return_ns

    @cython.locals(other=Waiter)
    cpdef add(self, Waiter waiter)

    cpdef remove(self, Waiter waiter)

    @cython.locals(waiter=Waiter)
    cpdef lose_after(self, int64_t sequence)

    cpdef notify_listeners(self)

    @cython.locals(
        waiters=list, asleep=list, woken=list, holder=Waiter, waiter=Waiter, reached=int64_t
    )
    cpdef Waiter wake(self, int64_t durable, int64_t committed, bint is_free, bint is_over)

    @cython.locals(holder=Waiter, waiter=Waiter, can_write=bint)
    cdef Waiter _next_holder(self, int64_t durable)

    cpdef note_served(self, object monotonic_ns)

    cpdef bint expects_more(self, bint is_writing, object monotonic_ns) except -1

    @cython.locals(most_ns=int64_t, until_ns=int64_t)
    cpdef bint begin_delay(self, Waiter waiter, object figures, object monotonic_ns) except -1

    cdef _note_return(self, object monotonic_ns)


@cython.locals(waiter=Waiter)
cdef _wake_all(list waiters)
