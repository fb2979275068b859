# The types of format.py.

cimport cython

from marram.foundation.coding.checksum cimport crc32_run
from marram.foundation.coding.folding cimport can_fold
from marram.foundation.coding.raw cimport first_of, u32, u32s

cdef Py_ssize_t _CHECKSUM_SIZE, _HEAD_SIZE
cdef int NONE

@cython.locals(size=Py_ssize_t, body_end=Py_ssize_t, head="const unsigned char*", checksum=u32,
               found=int, compression=int, stored_size=Py_ssize_t, raw_size=Py_ssize_t,
               is_intact=bint)
cpdef unseal_block(data, kind, unsigned int seed)
