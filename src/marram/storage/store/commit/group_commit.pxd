cimport cython
from libc.stdint cimport int64_t

from marram.foundation.native.guard cimport Guard
from marram.foundation.native.stack cimport check_stack
from marram.storage.log.writer cimport LogWriter
from marram.storage.store.clock cimport StoreClock, ask
from marram.storage.store.commit.group cimport Group, Pending
from marram.storage.store.commit.positions cimport LogPositions
from marram.storage.store.commit.wait_queue cimport Waiter, WaitQueue


@cython.final
cdef class GroupCommit:
    cdef readonly Guard lock
    cdef public bint sync_each
    cdef public int64_t sync_within_ns
    cdef public object monotonic_ns
    cdef StoreClock _clock
    cdef readonly LogPositions positions
    cdef readonly WaitQueue wait_queue
    cdef public object closed
    cdef readonly object failure
    cdef Waiter _holder
    cdef readonly LogWriter log
    cdef readonly int64_t synced_ns
    cdef readonly object figures

    cpdef check_open(self)

    cpdef check_not_failed(self)

    cpdef check_outermost(self)

    @cython.locals(holder=Waiter)
    cpdef check_not_reentered(self)

    cpdef fail(self, object error)

    @cython.locals(
        positions=LogPositions, reached=int64_t, waiter=Waiter, group=Group, deadline_ns=int64_t
    )
    cpdef wait(self, int64_t sequence, object timeout_s=*, bint locally=*)

    @cython.locals(group=Group)
    cpdef bint flush(self, Waiter waiter=*, bint may_sync=*) except -1

    @cython.locals(now_ms=int64_t)
    cdef bint write_through(self, bytes data) except -1

    cpdef bint must_sync(self) except -1

    cpdef note_sync(self, int64_t began_ns)

    @cython.locals(queue=WaitQueue, positions=LogPositions, is_reached=bint, expects_more=bint)
    cdef Group _next_step(self, Waiter waiter)

    @cython.locals(log=LogWriter, frame=Pending, pieces=list, payload=bytes, time_ms=int64_t)
    cdef _write(self, Group group)

    cdef _finish_flight(self)

    cdef _sleep(self, Waiter waiter)

    cdef _abandon(self, Waiter waiter, object error)

    @cython.locals(reached=int64_t)
    cdef bint _is_reached(self, Waiter waiter) except -1

    cdef Group _take_group(self, Waiter waiter)

    @cython.locals(holder=Waiter)
    cdef bint _is_held_by_other(self, Waiter waiter) except -1

    @cython.locals(holder=Waiter)
    cdef bint _is_log_in_use(self) except -1

    @cython.locals(
        queue=WaitQueue, is_free=bint, is_over=bint, durable=int64_t, committed=int64_t
    )
    cdef _wake(self)
