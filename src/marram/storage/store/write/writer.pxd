cimport cython
from libc.stdint cimport int64_t

from marram.foundation.coding.batch cimport encoded
from marram.foundation.coding.batch cimport Batch, Put, Single
from marram.foundation.native.guard cimport Guard
from marram.storage.engines.engine cimport Engine
from marram.storage.store.room.room cimport Room
from marram.storage.store.commit.group cimport Group, Unit
from marram.storage.store.commit.group_commit cimport GroupCommit
from marram.storage.store.room.key_usage cimport KeyUsage
from marram.storage.store.commit.positions cimport LogPositions

cdef Py_ssize_t _LARGE_BYTES
cdef long long _DEADLINES_PER_SWEEP
cdef bint _IS_COMPILED
cdef Batch _DELETIONS


@cython.locals(count="long long")
cdef long long _deadlines_in(Batch batch) except -1


@cython.final
cdef class Writer:
    cdef readonly GroupCommit group_commit
    cdef readonly LogPositions positions
    cdef readonly Guard lock
    cdef public bint may_block
    cdef readonly Room room
    cdef object _env
    cdef public Engine engine
    cdef readonly object expiry
    cdef public KeyUsage usage
    cdef public object version_writer
    cdef readonly str read_only
    cdef public object write_lock
    cdef readonly bint is_locked
    cdef bint _completes, _is_applying
    cdef Unit _unit
    cdef long long _new_deadlines
    cdef readonly list dropped

    @cython.locals(data=bytes, sequence=int64_t)
    cpdef int64_t write(self, Batch batch) except -1

    cdef inline int _admit(self, Batch batch) except -1

    cdef inline int _begin_change(self) except -1

    cdef _reserve_or_wait(self, Batch batch, bytes data)

    @cython.locals(size_bytes="long long")
    cdef inline int _prepare(self, Batch batch, Batch judged) except -1

    @cython.locals(end="long long")
    cdef inline bint _is_reserved(self, Py_ssize_t size_bytes) except -1

    cdef inline bint _may_write_through(self, Batch batch) noexcept

    cdef inline int _clean_up(self, Batch batch) except -1

    @cython.locals(sequence=int64_t)
    cdef inline int64_t _number_and_apply(self, Batch batch, bytes data) except -1

    cdef _sweep(self)

    @cython.locals(batches=list, batch=Batch, sequence=int64_t)
    cpdef int64_t write_frame(self, object frame) except -1

    @cython.locals(batch=Batch, sequence=int64_t)
    cdef int64_t _number_and_apply_frame(self, object frame, list batches) except -1

    cpdef begin_unit(self, long long size_bytes, bint adds=*, bint may_exceed=*)

    @cython.locals(unit=Unit, sequence=int64_t)
    cpdef int64_t end_unit(self) except -1

    cpdef wait_if_locked(self, timeout_s=*)

    cpdef set_locked(self, bint is_locked)

    cdef inline bint _is_refusing(self) except -1

    @cython.locals(unit=Unit, in_flight=Group, pending="long long")
    cpdef reserve(self, Py_ssize_t size_bytes, Batch batch)

    cpdef release_dropped(self)
