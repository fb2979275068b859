# gate.py as C: see there.
#
# 16 threads that are woken at once sleep twice each, at the gate and for the interpreter's lock.
# So each wakes the next, and first lets the one before it finish, which is often about to sleep
# again: then it sleeps once. That yields the processor, which costs more than it gains where other
# programs want it; so it then stops for a while.

cimport cython
from libc.stdint cimport int64_t
from posix.time cimport CLOCK_MONOTONIC, clock_gettime, timespec
from cpython.pythread cimport (
    NOWAIT_LOCK, WAIT_LOCK, PyThread_acquire_lock, PyThread_allocate_lock, PyThread_free_lock,
    PyThread_get_thread_ident, PyThread_release_lock,
)

from _thread import allocate_lock

cdef extern from *:
    """
    #include <sched.h>
    static volatile long marram_awake;
    """
    int sched_yield() nogil
    long _awake "marram_awake"  # the thread that was woken last, until it sleeps again; a hint


cdef enum:
    _MOST_NS = 8_000  # that a thread waits for the one before it
    _LONG_NS = 100_000  # other programs had the processor meanwhile, ...
    _PAUSE = 100  # ... so no thread yields for as many times that long

cdef int64_t _busy_until_ns = 0


@cython.no_gc
cdef class Gate:
    def __cinit__(self, bint is_steady):
        if not is_steady:
            self._unsteady = allocate_lock()  # which knows about signals
            self._unsteady.acquire()
            return
        self._lock = PyThread_allocate_lock()
        if self._lock == NULL:
            raise MemoryError()
        PyThread_acquire_lock(self._lock, NOWAIT_LOCK)

    def __dealloc__(self):
        if self._lock != NULL:
            PyThread_free_lock(self._lock)

    cpdef bint sleep(self, long long timeout_ns) except -1:
        if self._unsteady is not None:
            return self._unsteady.acquire(True, -1 if timeout_ns < 0 else timeout_ns / 1e9)
        cdef long me = PyThread_get_thread_ident()
        global _awake
        if _awake == me:
            _awake = 0
        with nogil:
            PyThread_acquire_lock(self._lock, WAIT_LOCK)
            if _awake:
                _let_finish()
            _awake = me
            if self._next != NULL:
                PyThread_release_lock(self._next)
        self._following = None  # it kept that lock until here
        return True


cdef void _let_finish() noexcept nogil:
    """Wait a moment for the thread that was woken before to sleep again."""
    global _busy_until_ns
    cdef int64_t began_ns = _now_ns(), took_ns = 0
    if began_ns < _busy_until_ns:
        return
    while _awake and took_ns < _MOST_NS:
        sched_yield()
        took_ns = _now_ns() - began_ns
    if took_ns > _LONG_NS:
        _busy_until_ns = began_ns + _PAUSE * took_ns


cdef int64_t _now_ns() noexcept nogil:
    cdef timespec now
    clock_gettime(CLOCK_MONOTONIC, &now)
    return <int64_t>now.tv_sec * 1_000_000_000 + now.tv_nsec


@cython.no_gc
cdef class Mutex:
    def __cinit__(self):
        self._lock = PyThread_allocate_lock()
        if self._lock == NULL:
            raise MemoryError()

    def __dealloc__(self):
        if self._lock != NULL:
            PyThread_free_lock(self._lock)

    cpdef enter(self):
        if not PyThread_acquire_lock(self._lock, NOWAIT_LOCK):
            with nogil:
                PyThread_acquire_lock(self._lock, WAIT_LOCK)

    cpdef leave(self):
        PyThread_release_lock(self._lock)


cpdef open_all(list gates):
    cdef Gate gate, first = None, last = None
    for gate in gates:
        if gate._unsteady is not None:
            gate._unsteady.release()
        elif first is None:
            first = last = gate
        else:
            last._following = gate
            last._next = gate._lock
            last = gate
    if first is not None:
        PyThread_release_lock(first._lock)
