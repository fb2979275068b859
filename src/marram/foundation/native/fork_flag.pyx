# The compiled form of fork_flag.py, which documents it.

cimport cython

cdef extern from "<pthread.h>":
    int pthread_atfork(void *prepare, void *parent, void (*child)() noexcept nogil)


@cython.final
cdef class ForkFlag:
    def __init__(self):
        self.handler = self.clear

    def notice(self):
        if self.is_set:
            self.handler()

    def set(self):
        self.is_set = True

    def clear(self):
        self.is_set = False


cdef ForkFlag _forked = ForkFlag()
forked = _forked


cdef void _set_in_child() noexcept nogil:
    # The thread that forks may not have the GIL, so nothing else can be done here.
    _forked.is_set = True


if pthread_atfork(NULL, NULL, _set_in_child):
    raise MemoryError()
