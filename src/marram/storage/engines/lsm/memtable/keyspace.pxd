cimport cython
from libc.stdint cimport int64_t

from marram.storage.engines.lsm.memtable.order cimport KeyOrder
from marram.storage.engines.memory.old_versions cimport Keyspace
from marram.foundation.native.packed cimport Packed


@cython.final
cdef class MemtableSpace(Keyspace):
    cdef public dict map
    cdef public KeyOrder order
    cdef public int64_t data_bytes
    cdef Packed _due

    @cython.locals(map_=dict, asked=int64_t, is_now=bint, kept=list, entries=list, key=bytes)
    cpdef tuple columns(self, list keys, position)

    cpdef put(self, bytes key, object entry, int64_t sequence, int64_t pinned)

    @cython.locals(
        before=list, map_=dict, added=list, at=Py_ssize_t, key=bytes, size=Py_ssize_t
    )
    cpdef list put_many(self, list keys, list values, int64_t sequence, int64_t pinned)

    cpdef delete(self, bytes key, int64_t sequence, int64_t pinned)

    cdef _account(self, bytes key, object entry)

    cdef _forget(self, bytes key, object entry)
