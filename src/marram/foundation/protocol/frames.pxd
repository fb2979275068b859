# The types of frames.py. A frame's sizes have 32 bits, so their sums need 64.

cimport cython

cdef long long _REQUEST_FIXED, _RESPONSE_FIXED, _U32_MAX
cdef dict _OPS


@cython.locals(size="long long")
cpdef bytes encode_ok(value=*)


cdef class FrameParser:
    cdef readonly object error
    cdef object _max_frame_bytes, _op, _key, _value, _tail
    cdef bint _is_too_large

    @cython.locals(
        requests=list, at="long long", end="long long", size="long long", key_size="long long",
        value_size="long long", value_at="long long", stop="long long",
    )
    cpdef list feed(self, data)

    cdef _fill(self, data, list requests, at=*)
