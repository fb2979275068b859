cimport cython

from marram.commands.glob cimport Glob


@cython.locals(granted=int, glob=Glob)
cdef bint _has_key(tuple patterns, bytes key, int access) except -1
