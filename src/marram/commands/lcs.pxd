cimport cython

@cython.locals(
    rows=list, found=list, column=Py_ssize_t, at=Py_ssize_t, stop=Py_ssize_t, match=Py_ssize_t,
    end=Py_ssize_t,
)
cdef list _walk(bytes shorter, bytes longer, bint rows_are_first)
cdef _gains(changed, columns)
# The count is Python's integer, because C cannot shift by 64 bits or more.
cdef _ones(count)
