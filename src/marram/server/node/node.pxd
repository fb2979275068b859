from marram.server.node.pipeline cimport Pipeline
from marram.server.node.session cimport Session


cdef class Traffic:
    cdef public long long received_bytes
    cdef public long long sent_bytes
    cdef public long long rejected_connections

    cpdef reset(self)


cdef class Node(Pipeline):
    cdef public object on_shutdown
    cdef readonly object channels
    cdef readonly object shard_channels
    cdef readonly object logins
    cdef object _password
    cdef readonly object snapshots
    cdef readonly object feeds
    cdef readonly object expired_events
    cdef readonly object copies
    cdef readonly object parameters
    cdef readonly object loop
    cdef readonly Traffic traffic
    cdef readonly str run_id
    cdef public object peak_bytes
    cdef public object expired_before
    cdef object _started_ns
    cdef list _views

    cpdef select(self, Session session, Py_ssize_t keyspace)
