cimport cython

from marram.diskcache.items cimport Change, counter_row, is_counted, is_live_counter

@cython.final
cdef class _Handle:
    cdef readonly object db
    cdef bint is_closing

@cython.final
cdef class Rows:
    cdef readonly object directory, timeout, size
    cdef public object remove_file
    cdef public bint is_read_only, syncs_commits
    cdef public double next_expiry_s, expired_until_s
    cdef object _durability, _local, _only_reads, _stamp
    cdef _Handle _handle
    cdef dict _counters, _last_read
    cdef list _hot_keys

    cpdef _Handle handle(self)
    @cython.locals(transaction=Transaction, handle=_Handle)
    cpdef get(self, bytes key)
    @cython.locals(handle=_Handle)
    cpdef guess(self, bytes key)
    @cython.locals(transaction=Transaction)
    cpdef get_many(self, keys)
    cpdef bytes stamp(self)
    cpdef bint commit(self, Change change, retry) except -1
    @cython.locals(transaction=Transaction, handle=_Handle)
    cdef bint _commit(self, Change change, timeout) except -1
    cpdef increment(self, bytes key, by, retry)
    cdef _increment_there(self, direct, bytes key, by, timeout)
    @cython.locals(conflicts=int)
    cpdef repeat(self, attempt, retry)
    cpdef begin_call(self, retry)
    cpdef keep(self, filename)

@cython.final
cdef class Transaction:
    cdef Rows _rows
    cdef _Handle _handle
    cdef object _retry, _lock, _pending
    cdef list _unused_files
    cdef dict _read
    cdef readonly list new_files
    cdef readonly dict add, known, writes

    cdef apply(self, Change change)
    cpdef note_read(self, bytes key)
    cdef _write(self, bytes key, bytes value)
