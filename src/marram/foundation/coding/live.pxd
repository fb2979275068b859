# C types of live.py.
cimport cython
from libc.stdint cimport int64_t

from marram.foundation.native.elements cimport Collection, read_ops

cpdef bint is_gone(object entry, object now_ms) except -1

@cython.locals(count=Py_ssize_t, full=Py_ssize_t, then=Py_ssize_t)
cpdef int64_t edit_bytes(Collection live, Py_ssize_t ops_bytes, int64_t pinned) except -1

@cython.locals(before=Py_ssize_t)
cpdef edit_in_place(Collection live, bytes ops, int64_t pinned)
