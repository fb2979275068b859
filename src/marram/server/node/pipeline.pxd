from marram.server.node.rows cimport Row
from marram.server.node.session cimport Session


cdef class Pipeline:
    cdef public Session session
    cdef public long long waits_for
    cdef public long long now_ms
    cdef readonly bint needs_checks
    cdef public bint is_member

    cpdef check_keys(self, Row row, list args)
    cpdef run_called(self, Session session, Row row, list args)
    cpdef depend_on(self, long long position)
