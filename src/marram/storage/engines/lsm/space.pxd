# The types of space.py.

cimport cython

from marram.storage.engines.lsm.engine cimport LsmEngine
from marram.storage.engines.lsm.memtable.memtable cimport Memtable, RangeSet, Tree

cdef class LsmSpace:
    cdef LsmEngine _engine
    cdef readonly Py_ssize_t number

    @cython.locals(engine=LsmEngine, tree=Tree, active=Memtable)
    cpdef get_at_hand(self, bytes key)
    cpdef get(self, bytes key)
    @cython.locals(engine=LsmEngine, tree=Tree, active=Memtable)
    cpdef list get_many(self, keys)
