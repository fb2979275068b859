from marram.server.assembly cimport Node


cdef class Context:
    cdef readonly Node node
    cdef readonly object cursors

    cpdef check_keyspace(self, keyspace)
    cpdef push(self, message)
