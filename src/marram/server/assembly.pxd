from marram.server.node.pipeline cimport Pipeline


cdef class Traffic:
    cdef public long long received_bytes
    cdef public long long sent_bytes
    cdef public long long rejected_connections

    cpdef reset(self)


cdef class Node(Pipeline):
    cdef public object on_shutdown
    cdef readonly object replication
    cdef readonly object leadership_source
    cdef readonly object member
    cdef object _password
    cdef readonly object copies
    cdef readonly object parameters
    cdef readonly Traffic traffic
    cdef readonly str run_id
    cdef public object peak_bytes
    cdef public object expired_before
    cdef object _started_ns
