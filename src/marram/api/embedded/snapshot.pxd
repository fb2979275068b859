cimport cython

from marram.foundation.coding.live cimport is_gone
from marram.foundation.native.stack cimport check_stack

@cython.locals(row=tuple)
cdef list _strings(list rows)
