# The types of snapshot.py.

cimport cython

from marram.storage.engines.lsm.read.chain cimport Chain
from marram.storage.engines.lsm.read.emptied cimport TombstoneRuns
from marram.storage.engines.lsm.ranges.key_ranges cimport KeyRanges, plain_range, stored_range
from marram.storage.engines.lsm.memtable.memtable cimport Memtable, RangeSet, Tree
from marram.storage.engines.memory.space cimport Space
from marram.storage.engines.lsm.read.tables cimport Tables
from marram.storage.engines.lsm.versions.version cimport Version

cdef Tree _RELEASED

cdef class LsmPin:
    cdef readonly Tree _tree  # tests look whether it was let go
    cdef readonly RangeSet ranges
    cdef readonly KeyRanges emptied
    cdef Tables _tables
    cdef readonly Memtable memtable
    cdef readonly tuple numbers, spaces
    cdef readonly object position, incarnation

    cpdef let_go(self)
    cpdef get(self, Py_ssize_t keyspace, bytes key)
    @cython.locals(tree=Tree)
    cdef _get_older(self, Py_ssize_t physical, bytes key)

@cython.final
cdef class ScanRows:
    cdef Tables _tables
    cdef Tree _tree
    cdef LsmPin _pin
    cdef Py_ssize_t _physical, _wanted
    cdef bytes _low, _high
    cdef object _lock, _now_ms, _space
    cdef bint _reverse
    cdef KeyRanges _emptied
    cdef TombstoneRuns _runs
    cdef Chain _chain

    @cython.locals(rows=list)
    cdef list _next(self)
    @cython.locals(low=bytes, high=bytes, is_emptied=bint)
    cdef _begin_piece(self, Py_ssize_t shown)
    @cython.locals(runs=TombstoneRuns)
    cdef _end_run(self)

@cython.locals(
    physical=Py_ssize_t, start=bytes, stop=bytes, is_short=bint, memtable=Memtable, memtables=list,
    space=Space, ranges=RangeSet, hidden=KeyRanges, largest=Py_ssize_t, share=Py_ssize_t,
    sources=list
)
cdef list _sources(
    Tables tables, Tree tree, LsmPin pin, bytes low, bytes high, lock, Py_ssize_t wanted,
    bint reverse
)
