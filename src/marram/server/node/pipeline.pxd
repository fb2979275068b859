cimport cython
from marram.server.node.command_table cimport CommandEntry
from marram.server.node.runner cimport Runner
from marram.server.node.session cimport Session
from marram.server.node.units.transactions cimport Transactions
from marram.storage.store.room.room cimport Room


cdef object Deferred  # HOT: as a C variable, it needs no lookup by name


cdef class Pipeline(Runner):
    cdef readonly object logins
    cdef readonly object channels
    cdef readonly object shard_channels
    cdef readonly object snapshots
    cdef readonly object feeds
    cdef readonly object observers
    cdef readonly Transactions transactions
    cdef readonly object scripts
    cdef readonly object libraries
    cdef readonly object upkeep
    cdef bint _serves_stale_reads

    @cython.locals(entry=CommandEntry)
    cpdef execute(self, Session session, list args)

    cdef bint _takes_fast_path(self, Session session, CommandEntry entry, list args) except -1
    cdef bint _is_stale_read(self, Session session, CommandEntry entry) except -1

    @cython.locals(entry=CommandEntry)
    cdef _attempt(self, Session session, list args)

    cdef bint _is_held(self, Session session, CommandEntry entry, list args) except -1

    @cython.locals(may_refuse=bint, room=Room)
    cdef _check(self, Session session, CommandEntry entry, list args)

    cdef _reject(self, Session session, CommandEntry entry, refusal)
