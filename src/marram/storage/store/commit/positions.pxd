cimport cython
from libc.stdint cimport int64_t

from marram.foundation.coding.batch cimport join
from marram.foundation.coding.batch cimport Batch, Single
from marram.foundation.native.key_hashes cimport KeyHashes
from marram.storage.log.writer cimport LogWriter
from marram.storage.store.commit.group cimport Group, Pending, Unit, new_group

cdef int64_t _OWN_TIME


@cython.final
cdef class LogPositions:
    cdef public int64_t last
    cdef readonly int64_t durable
    cdef readonly int64_t committed
    cdef readonly int64_t stepwise
    cdef readonly int64_t former_committed
    cdef readonly int64_t group_count
    cdef public int64_t epoch
    cdef public object bound
    cdef readonly (long long, long long, int64_t, unsigned long long, unsigned int) point
    cdef readonly Group open
    cdef readonly Group in_flight
    cdef object _replicating

    cdef restart(self, LogWriter log, int64_t last, int64_t epoch, bint is_committed)

    @cython.locals(group=Group, frame=Pending, sequence=int64_t)
    cdef int64_t append(self, bytes data) except -1

    @cython.locals(group=Group, frame=Pending)
    cdef int64_t append_part(self, Unit unit, bytes data) except -1

    @cython.locals(frame=Pending)
    cdef int64_t end_unit(self, Unit unit) except -1

    @cython.locals(group=Group, frame=Pending)
    cdef int64_t append_frame(self, object received) except -1

    @cython.locals(single=Single)
    cdef int mark(self, Batch batch, bint is_part) except -1

    @cython.locals(group=Group, following=Group)
    cdef Group begin_flight(self)

    @cython.locals(group=Group)
    cdef cancel_flight(self)

    @cython.locals(group=Group)
    cdef end_flight(self, LogWriter log)

    @cython.locals(sequence=int64_t)
    cdef void skip_stages(self, LogWriter log) noexcept

    cdef bint advance(self) except -1

    cdef void _set_durable(self, LogWriter log, int64_t last) noexcept

    @cython.locals(group=Group, in_flight=Group)
    cpdef int64_t committed_at(self, bytes key) except -1
