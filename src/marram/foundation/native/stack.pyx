# The compiled form of stack.py, which documents it.

cdef extern from "Python.h":
    """
    static inline int marram_frames_left(void) {
        PyThreadState *state = PyThreadState_Get();
    #if PY_VERSION_HEX < 0x030C0000
        return state->recursion_remaining;
    #elif PY_VERSION_HEX < 0x030E0000
        return Py_MIN(state->py_recursion_remaining, state->c_recursion_remaining);
    #else
        return state->py_recursion_remaining;
    #endif
    }
    """
    int marram_frames_left()

cdef enum:
    _FRAMES = 50

FRAMES = _FRAMES
TOO_DEEP = "too close to the recursion limit for a call of marram, which has changed nothing"


cdef int check_frames(int frames) except -1:
    if marram_frames_left() < frames:
        raise RecursionError(TOO_DEEP)
    return 0


cpdef check_stack(int times=1):
    check_frames(times * _FRAMES)
