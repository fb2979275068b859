cimport cython
from marram.foundation.coding.batch cimport Batch
from marram.server.node.features.blocked cimport BlockedCommands
from marram.server.node.features.watches cimport Watches
from marram.server.node.command_table cimport CommandEntry
from marram.server.node.session cimport Session
from marram.server.node.state cimport Execution, NodeState
from marram.storage.store.clock cimport ask
from marram.storage.store.keyspace_reader cimport KeyspaceReader
from marram.storage.store.write.writer cimport Writer


cdef object Deferred  # HOT: as a C variable, it needs no lookup by name


cdef class Runner(NodeState):
    cdef readonly object users
    cdef readonly object notices
    cdef readonly BlockedCommands waiting
    cdef readonly object tracking
    cdef readonly object slowlog
    cdef readonly object latency
    cdef readonly object monitors
    cdef readonly object large_values
    cdef readonly Watches watches
    cdef dict _watched
    cdef bint _check_values
    cdef readonly bytes served
    cdef object _on_clear
    cdef object _context
    cdef Writer _writer
    cdef object _monotonic_ns
    cdef bint _time_all
    cdef long long _long_us

    cpdef run_queued(self, Session session, CommandEntry entry, list args)

    @cython.locals(reader=KeyspaceReader, started_ns="long long")
    cpdef run(self, Session session, CommandEntry entry, list args)

    cdef _write_result(self, KeyspaceReader reader, CommandEntry entry, list args, Batch batch)
    cdef _failed(self, CommandEntry entry, KeyspaceReader reader, error)

    @cython.locals(elapsed_us="long long")
    cdef _measure(self, Session session, CommandEntry entry, list args, long long started_ns)

    cdef _write(self, KeyspaceReader reader, Batch batch)
    cdef _delete_expired(self, KeyspaceReader reader)
    cdef list _take_expired(self, KeyspaceReader reader)
    cdef _check_sizes(self, list changes)
