cimport cython

from marram.foundation.coding.live cimport is_gone

@cython.locals(row=tuple)
cdef list _strings(list rows)
