cdef class OwnerCalls:
    cpdef get(self, bytes key)
    cpdef put(self, key, value)
