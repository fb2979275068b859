# guard.py as C: see there.
#
# The interpreter's lock is what makes entering a guard that is free one step: no system call, nor
# anything else that other processors see. The gate is for those who find it taken. It is closed but
# for whoever leaves while somebody waits there: he lets one through, who then looks again. By the
# time that one has the interpreter's lock, others may have the guard: that is what makes it quick.
#
# A thread that has it nearly always would so keep all others out. So who was let through in vain a
# few times waits at a gate of his own kind, and whoever leaves gives the guard to one there: it
# stays taken until that one comes (G4).

from cpython.pythread cimport (
    NOWAIT_LOCK, WAIT_LOCK, PyThread_acquire_lock, PyThread_allocate_lock, PyThread_free_lock,
    PyThread_get_thread_ident, PyThread_release_lock, PyThread_type_lock,
)

cdef extern from "Python.h":
    int PyGC_Disable()
    int PyGC_Enable()


cdef enum:
    _PATIENCE = 4  # times that one is let through in vain


cdef class Guard:
    def __cinit__(self):
        self._gate = _new_gate()
        self._late_gate = _new_gate()

    def __dealloc__(self):
        if self._depth and self._collects:
            PyGC_Enable()  # whoever had it was ended
        if self._gate != NULL:
            PyThread_free_lock(self._gate)
        if self._late_gate != NULL:
            PyThread_free_lock(self._late_gate)

    cdef int enter(self) except -1:
        cdef long me = PyThread_get_thread_ident()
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
        """Return once it is free, or given; nobody comes between before the caller has it."""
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
            raise RuntimeError("cannot release what another thread has, or nobody")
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
        if not blocking and self._depth and not self.is_mine():
            return False
        self.enter()
        return True

    def release(self):
        self.leave()

    def __enter__(self):
        self.enter()
        return True

    def __exit__(self, *exc):
        self.leave()

    def reset(self):
        if self._depth and self._collects:
            PyGC_Enable()  # who had it is not in this process
        self._gate = _new_gate()  # the old ones may be in use for ever: they are left
        self._late_gate = _new_gate()
        self._depth = self._waiting = self._late = 0
        self._is_open = False


cdef PyThread_type_lock _new_gate() except NULL:
    cdef PyThread_type_lock gate = PyThread_allocate_lock()
    if gate == NULL:
        raise MemoryError()
    PyThread_acquire_lock(gate, NOWAIT_LOCK)
    return gate
