cimport cython


@cython.final
cdef class ForkMark:
    cdef readonly bint is_set
    cdef public object handler
