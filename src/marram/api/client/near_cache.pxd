cimport cython

from marram.foundation.env.key_versions cimport KeyVersions, index_of
from marram.foundation.env.shared_values cimport SharedValues

cdef Py_ssize_t _OVERHEAD_BYTES, _LARGE_SHIFT

@cython.final
@cython.no_gc
cdef class _Entry:
    cdef object value, until_ns
    cdef unsigned long long count
    cdef Py_ssize_t index, size
    cdef bint was_read

@cython.final
cdef class NearCache:
    cdef readonly KeyVersions versions
    cdef public SharedValues shared
    cdef readonly Py_ssize_t size_bytes
    cdef object _again_ns, _now_ns, _entries, _lock, _most_bytes
    cdef int _keyspace

    @cython.locals(entry=_Entry, shared=SharedValues, generation="unsigned long long")
    cpdef get(self, bytes key)
    @cython.locals(generation="unsigned long long")
    cpdef dict counts_of(self, keys)
    @cython.locals(index=Py_ssize_t)
    cpdef learn(self, bytes key, bytes value, unsigned long long count)
    @cython.locals(size=Py_ssize_t, before=_Entry, entry=_Entry, found=_Entry)
    cdef _store(self, bytes key, bytes value, Py_ssize_t index, unsigned long long count, until_ns)
