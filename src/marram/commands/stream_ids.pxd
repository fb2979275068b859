from marram.foundation.native.digits cimport entry_id, next_id

cdef unsigned long long _part(bytes text) except? 0
cpdef bytes id_of(bytes text, unsigned long long missing=*, bint may_end_in_star=*)
cpdef bytes new_id(bytes wanted, bytes last, long long now_ms)
