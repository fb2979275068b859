from cpython.object cimport PyObject

cdef enum:
    KNOWN = 256  # entries in the cache of short strings
    SIZES = 17  # size classes of small blocks, in steps of 16 bytes; class 0 is no block


ctypedef struct Memory:
    size_t used
    size_t limit
    size_t spare
    void* free[SIZES]  # a linked list of free blocks for each size class


ctypedef struct Job:
    void* me  # the interpreter
    int function  # its index in Lua's registry
    int body  # the script, for run(); otherwise 0
    int finish  # only for run()
    void* given  # a list
    Py_ssize_t at
    Py_ssize_t stop
    PyObject** known  # the State's cache of short strings


cdef class State:
    cdef void* lua
    cdef Memory memory
    cdef PyObject* known[KNOWN]  # the cache of recent short Lua strings, as bytes objects


cdef class Function:
    cdef State _state
    cdef int _place


cdef class Interpreter:
    cdef State _state
    cdef int _work
    cdef Function _describe
    cdef Function _finish
    cdef object _answer
    cdef object _result
    cdef object _raised

    cpdef run(self, Function start, Function body, list words, Py_ssize_t at, Py_ssize_t stop)
    cpdef Py_ssize_t used_bytes(self) except -1
    cpdef called(self, list words)
    cpdef asked(self, list given)
    cdef int _enter(self, Job* job, int handler) noexcept
    cdef _end(self, int status)
