from marram.server.node.session cimport Session


cdef class Watches:
    cdef readonly dict by_key

    cpdef add(self, Session session, keyspace, bytes key, space, now_ms)
    cpdef drop(self, Session session)
    cpdef bint spoiled(self, Session session, long long now_ms) except -1


cpdef affected_keys(change, dict among)
