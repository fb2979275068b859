# C types of tail.py. Offsets and sizes of files are below 2**63.
cimport cython
from marram.storage.log.decoder cimport FrameDecoder

cdef Py_ssize_t _FRAME_SIZE


cdef class LogScan(FrameDecoder):
    cdef readonly long long sequence
    cdef readonly unsigned long long epoch

    # `first` comes from the file and may be any 64-bit number: as an object it cannot overflow.
    @cython.locals(first=object, count="long long", is_too_large=bint, payload=bytes)
    cpdef next(self, long long limit, object room=*, long long ahead=*, long long last=*)

    cdef _damaged(self, str message)
