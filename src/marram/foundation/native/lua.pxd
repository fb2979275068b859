from cpython.object cimport PyObject

cdef enum:
    KNOWN = 256  # texts
    SIZES = 17  # of small blocks, by 16 bytes; 0 is none


ctypedef struct Memory:
    size_t used
    size_t limit
    size_t spare
    void* free[SIZES]  # blocks of each size, each with the next


ctypedef struct Job:
    void* me  # the interpreter
    int function  # its place
    int body  # run()'s, or 0
    int finish  # run()'s
    void* given  # a list
    Py_ssize_t at
    Py_ssize_t stop
    PyObject** known  # the state's


cdef class State:
    cdef void* lua
    cdef Memory memory
    cdef PyObject* known[KNOWN]  # short texts that Lua had lately, as bytes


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
