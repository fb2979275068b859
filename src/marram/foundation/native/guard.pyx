# The compiled form of guard.py, which documents it.
#
# The GIL makes entering a free guard atomic, with no system call and no atomic instruction. A
# thread that finds the guard taken sleeps at `_gate`. A thread that leaves while others wait there
# lets one of them through, which then checks again. By the time that thread has the GIL, another
# one may have taken the guard. Allowing this is what makes the lock fast.
#
# But a thread that holds the guard nearly all the time would then starve the others. So a thread
# that was let through in vain _PATIENCE times sleeps at `_late_gate` instead. A leaving thread
# hands the guard directly to one of these: it stays taken until that thread runs.

cimport cython
from cpython.pythread cimport (
    NOWAIT_LOCK, WAIT_LOCK, PyThread_acquire_lock, PyThread_allocate_lock, PyThread_free_lock,
    PyThread_get_thread_ident, PyThread_release_lock, PyThread_type_lock,
)

from marram.foundation.native.fork_flag cimport ForkFlag
from marram.foundation.native.fork_flag import forked
from marram.foundation.native.stack cimport check_frames

cdef extern from "Python.h":
    int PyGC_Disable()
    int PyGC_Enable()


cdef enum:
    _PATIENCE = 4  # how often a thread is woken in vain before the guard is handed to it
    _EXIT_FRAMES = 4  # compiled code needs more of the recursion limit for __exit__ than __enter__

cdef ForkFlag _fork = forked


cdef class Guard:
    def __cinit__(self):
        self._gate = _new_gate()
        self._late_gate = _new_gate()

    def __dealloc__(self):
        if self._depth and self._collects:
            PyGC_Enable()  # the holder ended without leaving
        if self._gate != NULL:
            PyThread_free_lock(self._gate)
        if self._late_gate != NULL:
            PyThread_free_lock(self._late_gate)

    cdef int enter(self) except -1:
        cdef long me = PyThread_get_thread_ident()
        if _fork.is_set:
            _fork.handler()
        if self._depth:
            if self._holder == me:
                self._depth += 1
                return 0
            self._wait()
        self._holder = me
        self._depth = 1
        self._collects = PyGC_Disable()
        return 0

    cdef void _wait(self) noexcept:
        """Wait until the guard is free or handed over. The GIL then keeps it for the caller."""
        cdef PyThread_type_lock gate = self._gate, late_gate = self._late_gate
        cdef int in_vain = 0
        self._waiting += 1
        while self._depth and in_vain < _PATIENCE:
            with nogil:
                PyThread_acquire_lock(gate, WAIT_LOCK)
            self._is_open = False
            in_vain += 1
        self._waiting -= 1
        if self._depth:
            self._late += 1
            with nogil:
                PyThread_acquire_lock(late_gate, WAIT_LOCK)
            self._late -= 1

    cdef int leave(self) except -1:
        if not self._depth or self._holder != PyThread_get_thread_ident():
            raise RuntimeError("cannot release a lock that this thread does not hold")
        self._depth -= 1
        if not self._depth:
            if self._collects:
                PyGC_Enable()
            if self._late:
                self._holder, self._depth, self._collects = 0, 1, False
                PyThread_release_lock(self._late_gate)
            elif self._waiting and not self._is_open:
                self._is_open = True
                PyThread_release_lock(self._gate)
        return 0

    cpdef bint is_mine(self) noexcept:
        return self._depth > 0 and self._holder == PyThread_get_thread_ident()

    def acquire(self, bint blocking=True):
        _fork.notice()
        if not blocking and self._depth and not self.is_mine():
            return False
        self.enter()
        return True

    def release(self):
        self.leave()

    @cython.binding(False)  # HOT: `with` then takes half as long
    def __enter__(self):
        check_frames(_EXIT_FRAMES)
        self.enter()
        return True

    @cython.binding(False)
    def __exit__(self, kind, error, traceback, /):
        self.leave()

    def reset(self):
        if self._depth and self._collects:
            PyGC_Enable()  # the holder's thread does not exist in this process
        self._gate = _new_gate()  # the old gates may stay in use forever, so they are leaked
        self._late_gate = _new_gate()
        self._depth = self._waiting = self._late = 0
        self._is_open = False


cdef PyThread_type_lock _new_gate() except NULL:
    cdef PyThread_type_lock gate = PyThread_allocate_lock()
    if gate == NULL:
        raise MemoryError()
    PyThread_acquire_lock(gate, NOWAIT_LOCK)
    return gate
