# The types of eviction.py.

from marram.storage.store.room.key_usage cimport KeyUsage


cdef class Eviction:
    cdef public object served
    cdef readonly KeyUsage usage
    cdef object _now_ms, _policy, _rules
    cdef list _hands, _pool
    cdef long long _spare_bytes
    cdef object _random  # not its type: draw() is passed on, which a C method cannot be
