cimport cython
from cpython.pythread cimport PyThread_type_lock


@cython.no_gc
cdef class Gate:
    cdef PyThread_type_lock _lock
    cdef PyThread_type_lock _next
    cdef Gate _following
    cdef object _unsteady

    cpdef bint sleep(self, long long timeout_ns) except -1


cpdef open_all(list gates)


cdef class Mutex:
    cdef PyThread_type_lock _lock

    cpdef enter(self)
    cpdef leave(self)
