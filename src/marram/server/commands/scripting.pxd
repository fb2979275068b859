cimport cython

from marram.commands.spec cimport integer


@cython.locals(count=Py_ssize_t)
cpdef Py_ssize_t count_keys(list args, str refusal=*) except -1
