# C types of rdb.py.
cimport cython


@cython.locals(out=bytearray, start=Py_ssize_t, size=Py_ssize_t, shift=int, integer="long long")
cpdef bytes _listpack(values)
@cython.locals(items=list, values=list)
cdef bytes _node(list entries)
cdef _wrapped(difference)


cdef class _Group:
    cdef bytes _head
    cdef Py_ssize_t _count
    cdef bytearray _pending
    cdef dict _consumers
