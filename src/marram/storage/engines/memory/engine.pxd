cimport cython
from libc.stdint cimport int64_t

from marram.storage.engines.memory.pins cimport Pins
from marram.storage.engines.memory.space cimport Space
from marram.foundation.coding.batch cimport stored_by
from marram.foundation.coding.batch cimport Batch, Delete, Edit, Put, Puts, FramedPuts
from marram.storage.engines.engine cimport Engine


cdef class MemoryEngine(Engine):
    cdef public list spaces
    cdef public int64_t pinned
    cdef readonly Pins _pins
    cdef object _sized_bytes
    cdef readonly object _logged_ms

    @cython.locals(edited=Space, space=Space)
    cpdef int64_t prepare(self, Batch batch) except -1

    @cython.locals(puts=Puts, rows=FramedPuts, space=Space)
    cpdef apply(self, Batch batch, int64_t sequence)

    @cython.locals(space=Space, pinned=int64_t)
    cdef _change(self, list changes, int64_t sequence)

    @cython.locals(space=Space)
    cdef _delete_range(self, Py_ssize_t keyspace, bytes start, bytes stop, int64_t sequence)
