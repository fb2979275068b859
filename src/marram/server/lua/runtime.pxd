cimport cython

from marram.foundation.native.digits cimport decimal
from marram.foundation.native.lua cimport Function as Handle, Interpreter

cdef Py_ssize_t _EACH


cdef class Host:
    cpdef call(self, int protocol, list words)
    cpdef str look(self)
    cpdef allows(self, list words)


cdef class Lua(Interpreter):
    cdef readonly bint is_spent
    cdef Host _host
    cdef int _protocol
    cdef Py_ssize_t _room
    cdef Py_ssize_t _quiet
    cdef list _registered
    cdef Handle _compile
    cdef Handle _start
    cdef Handle _load
    cdef dict _answers

    @cython.locals(size=Py_ssize_t, word=bytes)
    cpdef run_function(self, function, list words, Py_ssize_t at, Py_ssize_t stop)
    cdef _check_room(self, Py_ssize_t size_bytes)
    cdef bint _has_room(self, Py_ssize_t size_bytes) except -1


cdef str _make_words(list given)
cdef _reply(answer)
