from marram.foundation.coding.streams cimport Group, Stream
from marram.foundation.native.digits cimport entry_id, next_id

cdef unsigned long long _part(bytes text) except? 0
cpdef bytes id_of(bytes text, unsigned long long missing=*, bint may_end_in_star=*)
cpdef bytes new_id(bytes wanted, bytes last, long long now_ms)


cdef class Trim:
    cdef object length
    cdef bytes least
    cdef bint is_rough
    cdef object limit


cdef bint _has_gaps_after(Stream stream, bytes id_) except -1
cdef _added_up_to(Stream stream, bytes id_)
cpdef read_after(Stream stream, read, list ids)
cpdef lag_of(Stream stream, Group group)
