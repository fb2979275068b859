from marram.server.node.pipeline cimport Pipeline
from marram.server.node.session cimport Session
from marram.storage.store.write.writer cimport Writer


cdef class Execution:
    cdef public bint writes
    cdef readonly list messages
    cdef readonly set touched


cdef class Transactions:
    cdef Pipeline _node
    cdef object _store
    cdef Writer _writer
    cdef readonly object watches
    cdef readonly Execution execution
    cdef Execution _spare

    cpdef begin_batch(self, Execution execution, long long size_bytes, bint adds, bint may_exceed=*)
    cpdef bint begin_script(self) except -1
    cpdef end(self, Session session)
