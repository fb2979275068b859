cimport cython
from libc.stdint cimport int64_t

from marram.foundation.coding.batch cimport Batch, FramedPuts, Puts
from marram.foundation.coding.raw cimport first_of
from marram.foundation.native.key_hashes cimport KeyHashes

cdef Py_ssize_t _SHARED_BYTES
cdef int _SPAN_BITS


@cython.final
cdef class Pending:
    cdef public int64_t first
    cdef public int64_t epoch
    cdef public int64_t time_ms
    cdef public int64_t chain
    cdef public int64_t count
    cdef public Py_ssize_t size_bytes
    cdef public list pieces


@cython.final
cdef class Group:
    cdef public int64_t first
    cdef public int64_t last
    cdef public list frames
    cdef public Py_ssize_t written
    cdef public Py_ssize_t size_bytes
    cdef public KeyHashes keys
    cdef public bint everything

    @cython.locals(frame=Pending)
    cpdef Pending frame_for(self, int64_t first, int64_t epoch, int64_t time_ms)

    @cython.locals(
        keys=KeyHashes, before=Py_ssize_t, puts=Puts, rows=FramedPuts, is_wide=bint, change=tuple,
        count=Py_ssize_t,
    )
    cpdef bint mark(self, Batch batch, bint is_part) except -1


@cython.final
cdef class Unit:
    cdef public Pending frame
    cdef public list parts


@cython.locals(group=Group)
cpdef Group new_group(int64_t last)
