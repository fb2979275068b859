# The types of map.py.

cimport cython

from marram.storage.engines.lsm.memtable.memtable cimport Memtable, Tree
from marram.storage.engines.lsm.read.tables cimport Tables

@cython.final
cdef class LsmMap:
    cdef public object count_asked, flushed_ms, frozen_pins, logged_ms, store_id, unindexed
    cdef readonly object counting, table_counts
    cdef readonly dict hashes
    cdef public Tables tables
    cdef public Tree tree

    @cython.locals(tree=Tree)
    cpdef get(self, Py_ssize_t physical, bytes key)
    @cython.locals(tree=Tree)
    cpdef get_pointer(self, Py_ssize_t physical, bytes key)
    @cython.locals(memtable=Memtable)
    cpdef get_older(self, Tree tree, Py_ssize_t number, Py_ssize_t physical, bytes key,
                    bint with_value=*)
