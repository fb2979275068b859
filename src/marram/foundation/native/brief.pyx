# The compiled form of brief.py, which documents it.
#
# HOT: a read of `lsm` that misses its caches enters three of these guards.

cimport cython

import sys

from marram.errors import Reentered

from marram.foundation.native.guard cimport Guard
from marram.foundation.native.stack cimport check_frames

cdef extern from *:
    """
    static _Thread_local int marram_brief_guards;
    """
    # This is the number of guards that the thread holds.
    int _held "marram_brief_guards"


cdef enum:
    _EXIT_FRAMES = 4  # as in guard.pyx


cdef class BriefGuard(Guard):
    @cython.binding(False)
    def __enter__(self):
        global _held
        if self._depth and (self.is_mine() or sys.is_finalizing()):
            raise _refusal()
        check_frames(_EXIT_FRAMES)
        self.enter()
        _held += 1
        return True

    @cython.binding(False)
    def __exit__(self, kind, error, traceback, /):
        global _held
        self.leave()
        _held -= 1

    def locked(self):
        return self._depth > 0

    def reset(self):
        global _held
        _held -= self.is_mine()
        Guard.reset(self)


def refuse_inside():
    if _held:
        raise _refusal()


cdef _refusal():
    return Reentered(
        "a finalizer or signal handler cannot use a store now, because it interrupts a store's own "
        "work, or Python's exit has stopped that work: make this call outside of it"
    )
