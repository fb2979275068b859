cimport cython

from marram.server.node.features.watches cimport Watches
from marram.server.node.command_table cimport CommandEntry
from marram.server.node.runner cimport Runner
from marram.server.node.session cimport Session
from marram.server.node.state cimport Execution
from marram.storage.store.write.writer cimport Writer

cdef Py_ssize_t _ARG_OVERHEAD


cdef class Transactions:
    cdef Runner _node
    cdef object _store
    cdef Writer _writer
    cdef readonly Watches watches
    cdef Execution _spare

    cpdef begin(self, Session session)

    @cython.locals(size=Py_ssize_t, arg=bytes)
    cpdef enqueue(self, Session session, CommandEntry entry, list args)

    cpdef forget(self, Session session)
    cpdef watch(self, Session session, keys)
    cpdef run(self, Session session)

    @cython.locals(node=Runner, execution=Execution, entry=CommandEntry, writes=bint, adds=bint)
    cdef _run_queue(self, Session session, list queue, Py_ssize_t size_bytes)

    cpdef begin_batch(self, Execution execution, long long size_bytes, bint adds, bint may_exceed=*)
    cpdef bint begin_script(self) except -1
    cpdef end(self, Session session)
