# The types of eviction.py.

cimport cython

from marram.foundation.coding.batch cimport adds_data
from marram.foundation.coding.batch cimport Batch, Delete, Put, Puts, Single
from marram.storage.store.removal.key_usage cimport KeyUsage


@cython.locals(put=Put)
cdef long long _most_added(Batch batch, long long key_bytes) except -1


cdef class Eviction:
    cdef public object rules, served, on_evict
    cdef public KeyUsage usage
    cdef public long long max_bytes, count
    cdef public list planned
    cdef object _policy, _now_ms
    cdef list _pool
    cdef long long _granted, _spare_bytes, _exceeded_ms, _exceeded_since_ms
    cdef object _random  # not its type: draw() is passed on, which a C method cannot be

    @cython.locals(size_bytes="long long")
    cpdef admit(self, writer, Batch batch, bint is_part)

    @cython.locals(usage=KeyUsage, single=Single, puts=Puts)
    cpdef note(self, Batch batch)
