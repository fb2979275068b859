# The compiled form of gate.py, which documents it.
#
# If 16 threads are woken at once, each sleeps twice: at its gate, and then for the GIL. So each
# thread wakes the next one. Before that it briefly lets the previous thread finish, which is often
# about to sleep again; the GIL is then free, and the thread has slept only once.
#
# It waits by yielding the processor. That costs more than it gains when other programs want the
# processor, so after a slow yield no thread yields for a while. This is a heuristic with tuned
# constants: it affects only speed, never correctness.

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
    _MOST_NS = 8_000  # the longest that a thread waits for the previous one
    _LONG_NS = 100_000  # a wait this long means that other programs had the processor
    _PAUSE = 100  # then no thread yields for this many times that wait

cdef int64_t _busy_until_ns = 0


@cython.no_gc
cdef class Gate:
    def __cinit__(self, bint is_steady):
        if not is_steady:
            self._unsteady = allocate_lock()  # Python's lock, which handles signals and timeouts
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
        self._following = None  # this reference kept the next gate's lock alive until here
        return True


cdef void _let_finish() noexcept nogil:
    """Wait briefly for the previously woken thread to go back to sleep."""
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
