# The compiled form of stack.py, which documents it.

cdef extern from "Python.h":
    """
    static inline int marram_has_room(int frames) {
        PyThreadState *state = PyThreadState_Get();
    #if PY_VERSION_HEX < 0x030C0000
        return state->recursion_remaining >= frames;
    #elif PY_VERSION_HEX < 0x030E0000
        return Py_MIN(state->py_recursion_remaining, state->c_recursion_remaining) >= frames;
    #else
        /* C calls are limited by the stack's size. A margin is 16 KiB, and stands for 25 frames. */
        return state->py_recursion_remaining >= frames
            && !_Py_ReachedRecursionLimitWithMargin(state, frames / 25);
    #endif
    }
    """
    bint marram_has_room(int frames)

cdef enum:
    _FRAMES = 50

FRAMES = _FRAMES
TOO_DEEP = "too close to the recursion limit for a call of marram, which has changed nothing"


cdef int check_frames(int frames) except -1:
    if not marram_has_room(frames):
        raise RecursionError(TOO_DEEP)
    return 0


cpdef check_stack(int times=1):
    check_frames(times * _FRAMES)
