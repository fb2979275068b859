from marram.server.node.runner cimport Runner
from marram.server.node.session cimport Session
from marram.server.node.state cimport Execution
from marram.storage.store.write.writer cimport Writer


cdef class Transactions:
    cdef Runner _node
    cdef object _store
    cdef Writer _writer
    cdef readonly object watches
    cdef Execution _spare

    cpdef begin_batch(self, Execution execution, long long size_bytes, bint adds, bint may_exceed=*)
    cpdef bint begin_script(self) except -1
    cpdef end(self, Session session)
