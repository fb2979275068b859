# The types of batches.py.

cimport cython
from libc.stdint cimport int64_t

from marram.storage.engines.lsm.read.emptied cimport limited
from marram.storage.engines.lsm.memtable.memtable cimport Memtable, Tree
from marram.storage.engines.lsm.memtable.tally cimport Tally
from marram.storage.engines.lsm.read.snapshot cimport LsmPin
from marram.storage.engines.lsm.space cimport LsmSpace
from marram.storage.engines.lsm.map cimport LsmMap
from marram.storage.engines.lsm.weights cimport Weights
from marram.storage.engines.memory.space cimport Space
from marram.foundation.coding.batch cimport stored_by
from marram.foundation.coding.batch cimport Batch, Delete, FramedPuts, Put, Puts, by_column
from marram.foundation.coding.collections cimport first_due_of
from marram.storage.engines.engine cimport Engine

cdef class BatchEngine(Engine):
    cdef readonly LsmMap map
    cdef readonly Weights weights
    cdef public list spaces
    cdef public object compactor
    cdef readonly object incarnation
    cdef dict _prepared
    cdef tuple _numbers

    cpdef int64_t prepare(self, Batch batch) except -1
    @cython.locals(put=Put)
    cdef _weigh(self, Batch batch)
    @cython.locals(put=Put, puts=Puts, rows=FramedPuts, space=LsmSpace)
    cpdef apply(self, Batch batch, int64_t sequence)
    @cython.locals(space=LsmSpace)
    cdef _change(self, list changes, int64_t sequence)
    @cython.locals(tree=Tree)
    cpdef snapshot(self, position)
    @cython.locals(memtable=Memtable)
    cpdef release(self, LsmPin pin)
    cpdef expect_fields(self, Py_ssize_t physical, bytes key, entry)
    @cython.locals(memtable=Memtable, space=Space, tally=Tally)
    cdef _put(self, Py_ssize_t physical, bytes key, entry, int64_t sequence)
    @cython.locals(memtable=Memtable, space=Space, tally=Tally, at=Py_ssize_t)
    cdef _put_many(self, Py_ssize_t physical, list keys, list values, int64_t sequence)
