from cpython.pythread cimport PyThread_type_lock


cdef class Guard:
    cdef PyThread_type_lock _gate
    cdef PyThread_type_lock _late_gate
    cdef bint _is_open
    cdef Py_ssize_t _waiting
    cdef Py_ssize_t _late
    cdef long _holder
    cdef Py_ssize_t _depth
    cdef int _collects

    cdef int enter(self) except -1
    cdef int leave(self) except -1
    cdef void _wait(self) noexcept
    cpdef bint is_mine(self) noexcept
