# The types of memtable.py.

cimport cython

from marram.storage.engines.lsm.read.key_ranges cimport KeyRanges
from marram.storage.engines.lsm.memtable.keyspace cimport MemtableSpace
from marram.storage.engines.lsm.versions.version cimport Version
from marram.storage.engines.memory.pins cimport Pins

cdef class RangeSet:
    cdef readonly tuple deletions
    cdef object _coverage

cdef class Tally:
    cdef public Py_ssize_t keys, volatile, tombstones, tombstone_bytes, hidden_keys, hidden_bytes
    cdef dict _map
    cdef set _sure
    cdef public bint cleared, is_unknown

    @cython.locals(found=list, missing=Py_ssize_t)
    cpdef list unsure(self)
    cpdef bint is_unsure(self, bytes key) except -1
    cpdef make_sure(self, bytes key)
    cpdef note(self, bytes key, before, after)
    cpdef forget(self, bytes key, before)

cdef class Memtable:
    cdef public object base_sequence, last, needed_until_ms, carried_bytes
    cdef readonly Pins pins
    cdef public list spaces, tallies
    cdef public RangeSet ranges
    cdef public KeyRanges emptied

    cpdef get(self, Py_ssize_t keyspace, bytes key)
    cpdef shared_until(self)

cdef class Tree:
    cdef readonly Memtable active
    cdef readonly tuple frozen
    cdef readonly Version version

    @cython.locals(memtable=Memtable, tally=Tally)
    cpdef note_hidden(self, Py_ssize_t keyspace, bytes key)

cdef class SpaceColumns:
    cdef MemtableSpace _space
    cdef bytes _start, _stop
    cdef object _position, _lock
    cdef bint _reverse
    cdef Py_ssize_t _limit, _following

    @cython.locals(space=MemtableSpace, keys=list, column=tuple)
    cdef tuple _next(self)
