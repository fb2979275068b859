cimport cython


@cython.final
cdef class ForkFlag:
    cdef readonly bint is_set
    cdef public object handler
