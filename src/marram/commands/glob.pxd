# The types of glob.py.

cimport cython

from marram.foundation.native.bytewise cimport find


cdef class Glob:
    cdef object _first, _last
    cdef list _middle
    cdef Py_ssize_t _min_size
    cdef readonly bytes literal, prefix

    @cython.locals(size=Py_ssize_t, stop=Py_ssize_t, at=Py_ssize_t)
    cpdef bint matches(self, bytes string) except -1
    cpdef list matching(self, list strings)


@cython.locals(plain=list, sets=list, token=bytes, kind=int)
cdef list _parse(bytes pattern)
cdef bint _fits(part, bytes string, Py_ssize_t at) except -1
cdef Py_ssize_t _find(part, bytes string, Py_ssize_t start, Py_ssize_t stop) except -2
