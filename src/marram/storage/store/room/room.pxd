# The types of room.py.

cimport cython

from marram.foundation.coding.batch cimport adds_data
from marram.foundation.coding.batch cimport Batch, Put
from marram.storage.engines.engine cimport Engine
from marram.storage.log.writer cimport LogWriter
from marram.storage.store.commit.group_commit cimport GroupCommit


@cython.locals(put=Put)
cdef long long _most_added(Batch batch, long long key_bytes) except -1


@cython.final
cdef class Room:
    cdef readonly object eviction, pace, rules
    cdef readonly long long max_bytes, evicted_keys
    cdef readonly list planned
    cdef public object limits, on_evict
    cdef public bint is_behind, has_grown
    cdef object _env, _expiry, _now_ms, _reserve
    cdef GroupCommit _group_commit
    cdef LogWriter _probed_log
    cdef long long _credit_bytes, _unit_bytes, _probed_until, _exceeded_ms, _exceeded_since_ms
    cdef long long _unlogged_bytes, _unweighed_bytes
    cdef bint _is_weighed

    @cython.locals(size_bytes="long long")
    cpdef admit(self, writer, Batch batch, bint is_part)

    @cython.locals(log=LogWriter)
    cpdef reserve(self, Engine engine, Batch batch, long long size_bytes, long long pending)

    @cython.locals(missing_bytes="long long")
    cdef _grow(self, LogWriter log, long long size_bytes, long long pending, long long spare)

    cpdef look_ahead(self)

    cpdef hold_back(self, bint may_block)
