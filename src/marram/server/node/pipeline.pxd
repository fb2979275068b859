cimport cython
from marram.foundation.coding.batch cimport Batch
from marram.server.node.rows cimport Row
from marram.server.node.session cimport Session
from marram.storage.store.write.writer cimport Writer
from marram.storage.store.clock cimport StoreClock, ask
from marram.storage.store.read.view cimport View


cdef object Deferred  # HOT: as a C variable, it needs no lookup by name


cdef class Pipeline:
    cdef public Session session
    cdef public long long reply_position
    cdef public long long now_ms
    cdef readonly bint needs_checks
    cdef public bint is_member
    cdef public object store
    cdef public object settings
    cdef public object env
    cdef readonly bint closed
    cdef readonly object rows
    cdef readonly object clients
    cdef readonly object transactions
    cdef readonly object users
    cdef readonly object notices
    cdef readonly object scripts
    cdef readonly object libraries
    cdef readonly object waiting
    cdef readonly object tracking
    cdef readonly object slowlog
    cdef readonly object latency
    cdef readonly object monitors
    cdef readonly object upkeep
    cdef readonly object large_values
    cdef readonly object replication
    cdef readonly dict errors
    cdef dict _spellings
    cdef dict _watched
    cdef Py_ssize_t _max_key_bytes
    cdef bint _check_values
    cdef bytes _served
    cdef object _on_clear
    cdef object _context
    cdef StoreClock _clock
    cdef Writer _writer
    cdef object _monotonic_ns
    cdef bint _time_all
    cdef long long _long_us

    cpdef begin_turn(self)

    @cython.locals(row=Row)
    cpdef execute(self, Session session, list args)

    cdef bint _takes_fast_path(self, Session session, Row row, list args) except -1

    @cython.locals(row=Row)
    cdef _attempt(self, Session session, list args)

    @cython.locals(row=Row)
    cpdef Row find(self, list args)

    cdef bint _is_held(self, Session session, Row row, list args) except -1
    cdef _check(self, Session session, Row row, list args)
    @cython.locals(arg=bytes)
    cdef bint _has_invalid_key_length(self, list args) except -1

    cdef _reject(self, Session session, Row row, refusal)
    @cython.locals(view=View, started_ns="long long")
    cpdef run(self, Session session, Row row, list args)

    cdef _write_result(self, View view, Row row, list args, Batch batch)

    cdef _write(self, View view, Batch batch)
    cdef _delete_expired(self, View view)
    cdef list _take_expired(self, View view)
    cdef _check_sizes(self, list changes)
    @cython.locals(elapsed_us="long long")
    cdef _measure(self, Session session, Row row, list args, long long started_ns)
    cdef _failed(self, Row row, View view, error)
    cdef _error(self, refusal)

    cpdef check_keys(self, Row row, list args)
    cpdef depend_on(self, long long position)
