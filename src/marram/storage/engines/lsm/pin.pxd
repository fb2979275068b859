# The types of pin.py.

cimport cython

from marram.storage.engines.lsm.memtable cimport Memtable, RangeSet, SpaceColumns, Tree
from marram.storage.engines.lsm.recent cimport MemtableSpace
from marram.storage.engines.lsm.tables cimport Tables
from marram.storage.engines.lsm.version cimport Version
from marram.storage.engines.sstable.block cimport stored_key

cdef Tree _RELEASED

cdef class LsmPin:
    cdef readonly Tree _tree  # tests look whether it was let go
    cdef RangeSet ranges
    cdef Tables _tables
    cdef readonly Memtable memtable
    cdef readonly tuple numbers, spaces
    cdef readonly object position, incarnation

    cpdef let_go(self)
    cpdef get(self, Py_ssize_t keyspace, bytes key)
    @cython.locals(tree=Tree)
    cdef _get_older(self, Py_ssize_t physical, bytes key)

@cython.locals(
    low=bytes, high=bytes, first=Py_ssize_t, is_short=bint, is_plain=bint, memtable=Memtable,
    spaces=list, space=MemtableSpace, older=MemtableSpace, ranges=RangeSet, version=Version,
    largest=Py_ssize_t, share=Py_ssize_t, sources=list
)
cpdef scan_rows(
    Tables tables, Tree tree, LsmPin pin, Py_ssize_t physical, bytes start, bytes stop, now_ms,
    lock, Py_ssize_t wanted, bint reverse
)
cpdef tuple bounds(Py_ssize_t physical, bytes start, bytes stop)
