cimport cython
from libc.stdint cimport int64_t

from marram.storage.engines.memory.old_versions cimport Keyspace


@cython.final
cdef class Pins:
    cdef public int64_t newest
    cdef list _positions
    cdef Py_ssize_t _trimmed_size

    cpdef add(self, int64_t position)
    @cython.locals(positions=list, retired=list, size=Py_ssize_t, space=Keyspace)
    cpdef list remove(self, int64_t position, spaces)


@cython.final
cdef class Snapshot:
    cdef readonly Pins pins
    cdef public int64_t position
    cdef public tuple spaces
