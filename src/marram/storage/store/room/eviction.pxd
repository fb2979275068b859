# The types of eviction.py.

from marram.storage.store.room.key_usage cimport KeyUsage


cdef class Eviction:
    cdef public object served
    cdef readonly KeyUsage usage
    cdef object _now_ms, _policy, _rules
    cdef list _hands, _pool
    cdef long long _spare_bytes
    # This is not typed as Random: its method below() is passed as a callback, which is impossible
    # for a C method.
    cdef object _random
