# The types of space.py.

cimport cython

from marram.storage.engines.lsm.map cimport LsmMap
from marram.storage.engines.lsm.memtable.memtable cimport Memtable, RangeSet, Tree
from marram.storage.engines.memory.space cimport Space

cdef class LsmSpace:
    cdef LsmMap _map
    cdef object _weights
    cdef readonly Py_ssize_t number

    @cython.locals(map_=LsmMap, tree=Tree, active=Memtable, own=Space)
    cpdef get_at_hand(self, bytes key)
    cpdef get(self, bytes key)
    @cython.locals(map_=LsmMap, tree=Tree, active=Memtable)
    cpdef list get_many(self, keys)
