from marram.server.node.command_table cimport CommandEntry
from marram.storage.store.keyspace_reader cimport KeyspaceReader


cdef class Session:
    cdef readonly object id
    cdef readonly str address
    cdef readonly str local_address
    cdef public object push
    cdef public object close
    cdef readonly long long created_ms
    cdef public long long last_ms
    cdef public CommandEntry last_command
    cdef public object buffers
    cdef public object on_authenticated
    cdef public object is_connected
    cdef readonly bint authenticated
    cdef readonly object user
    cdef public Py_ssize_t failed_logins
    cdef public long long depends_on
    cdef public long long first_with_acks
    cdef public bytes lib_name
    cdef public bytes lib_version
    cdef public bint is_readonly
    cdef public frozenset sync_options
    cdef public bint no_evict
    cdef public bint no_touch
    cdef public bint monitoring
    cdef public object blocked
    cdef readonly dict channels
    cdef readonly dict patterns
    cdef readonly dict shard_channels
    cdef tuple _subscribed
    cdef public dict snapshots
    cdef public object next_snapshot
    cdef public set watched
    cdef public long long watched_until_ms
    cdef public bint touched
    cdef readonly list queue
    cdef public Py_ssize_t queue_bytes
    cdef public bint queue_refused
    cdef public Py_ssize_t keyspace
    cdef public KeyspaceReader reader
    cdef public bytes name
    cdef readonly int protocol
    cdef readonly bint is_reply_off
    cdef readonly object next_request
    cdef readonly object request
    cdef readonly bint needs_checks
    cdef readonly bint has_modifiers
    cdef readonly bint is_silent
    cdef readonly bint in_subscriber_mode

    cpdef set_user(self, user)
    cpdef begin_multi(self)
    cpdef end_multi(self)
    cpdef set_protocol(self, int protocol)
    cdef _update_needs_checks(self)
