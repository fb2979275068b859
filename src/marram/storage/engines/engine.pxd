from libc.stdint cimport int64_t

from marram.foundation.coding.batch cimport Batch


cdef class Engine:
    cpdef int64_t prepare(self, Batch batch) except -1

    cpdef apply(self, Batch batch, int64_t sequence)
