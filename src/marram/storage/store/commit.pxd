cimport cython
from libc.stdint cimport int64_t

from marram.foundation.coding.batch cimport adds_data, encoded, join
from marram.foundation.coding.batch cimport Batch, Put, Single
from marram.storage.engines.engine cimport EngineBase
from marram.storage.log.writer cimport LogWriter
from marram.foundation.native.guard cimport Guard
from marram.foundation.native.marks cimport Marks
from marram.storage.store.clock cimport StoreClock, ask
from marram.storage.store.group cimport Group, Pending, new_group
from marram.storage.store.eviction cimport Eviction
from marram.storage.store.key_usage cimport KeyUsage
from marram.storage.store.wait_queue cimport WaitQueue, Turn

cdef long long _RESERVE
cdef int64_t _OWN_TIME
cdef Py_ssize_t _LARGE
cdef long long _PAYING
cdef Batch _DELETIONS


@cython.final
cdef class CommitQueue:
    cdef public Guard lock
    cdef public EngineBase engine
    cdef public LogWriter log
    cdef public int64_t last
    cdef public int64_t durable
    cdef public int64_t committed
    cdef public int64_t epoch
    cdef int64_t _past
    cdef public int64_t stepwise
    cdef public object closed
    cdef public object failure
    cdef readonly str read_only
    cdef public bint holds_back
    cdef public bint sync_each
    cdef public int64_t sync_within_ns
    cdef public int64_t synced_ns
    cdef public object monotonic_ns
    cdef readonly object figures
    cdef readonly int64_t groups
    cdef readonly object expiry
    cdef readonly Eviction eviction
    cdef readonly KeyUsage usage
    cdef public object version_writer
    cdef StoreClock _clock
    cdef readonly object now_ms
    cdef public object log_has_grown
    cdef public object make_room
    cdef public object hold_writer
    cdef readonly WaitQueue wait_queue
    cdef bint _limited
    cdef bint _pressed
    cdef readonly list dropped
    cdef bint _is_applying
    cdef bint _has_grown
    cdef long long _set_deadlines
    cdef list _unit
    cdef readonly (long long, long long, int64_t, unsigned long long, unsigned int) point
    cdef object _has_memory
    cdef long long _memory_until
    cdef Group _open
    cdef Group _writing
    cdef object _bound
    cdef object _held
    cdef Turn _taker

    @cython.locals(
        data=bytes, size="long long", position=int64_t, lock=Guard
    )
    cpdef int64_t write(self, Batch batch) except -1

    @cython.locals(
        group=Group, unit=list, sequence=int64_t, is_first=bint, frame=Pending
    )
    cdef int64_t _enter(self, Batch batch, bytes data) except -1

    @cython.locals(group=Group, log=LogWriter, now_ms=int64_t)
    cdef bint _write_at_once(self, Batch batch, bytes data, int64_t sequence) except -1

    @cython.locals(batches=list, batch=Batch)
    cpdef int64_t write_frame(self, object frame) except -1

    @cython.locals(group=Group, pending=Pending, batch=Batch)
    cdef _write_received(self, object frame, list batches)

    cpdef begin_unit(self, long long size_bytes, bint adds=*, bint may_exceed=*)

    @cython.locals(unit=list, frame=Pending, last=int64_t)
    cpdef int64_t end_unit(self) except -1

    cpdef check_open(self)

    cpdef check_outermost(self)

    cpdef check_writable(self, Batch batch)

    cpdef release_dropped(self)

    @cython.locals(group=Group, writing=Group)
    cpdef int64_t committed_at(self, bytes key) except -1

    cpdef note_sync(self, int64_t began_ns)

    @cython.locals(group=Group)
    cpdef bint flush(self, Turn turn=*, bint may_sync=*) except -1

    @cython.locals(turn=Turn, group=Group, deadline_ns=int64_t)
    cpdef wait(self, int64_t sequence, object timeout_s=*, bint locally=*)

    cdef _need_memory(self, long long size_bytes, Batch batch)

    @cython.locals(pending="long long", spare="long long")
    cpdef _reserve(self, Py_ssize_t size_bytes, Batch batch)

    cpdef fail(self, object error)

    cpdef bint must_sync(self) except -1

    cdef void _set_point(self, LogWriter log, int64_t last) noexcept

    @cython.locals(group=Group, following=Group)
    cdef Group _take(self, Turn taker)

    @cython.locals(is_reached=bint, wait_queue=WaitQueue, lacks_some=bint, shares=bint)
    cdef Group _begin(self, Turn turn)

    cdef bint _is_taken(self, Turn turn) except -1

    @cython.locals(taker=Turn)
    cdef bint _is_in_use(self) except -1

    cdef bint _is_reached(self, Turn turn) except -1

    cdef bint _advance(self) except -1

    @cython.locals(wait_queue=WaitQueue, heir=Turn, is_free=bint, is_over=bint)
    cdef _wake(self)

    cdef _sleep(self, Turn turn)

    cdef _abandon(self, object taker, object error)

    @cython.locals(log=LogWriter, frame=Pending, pieces=list, payload=bytes, time_ms=int64_t)
    cdef _write(self, Group group)

    cdef _complete(self, Group group)
