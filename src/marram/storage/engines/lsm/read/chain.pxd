# The types of chain.py.

cimport cython

from marram.storage.engines.lsm.read.emptied cimport TombstoneRuns
from marram.storage.engines.lsm.files.window cimport CopiedWindow, RowWindow
from marram.storage.engines.sstable.block cimport DataBlock
from marram.storage.engines.sstable.frozen cimport FrozenRowsBuilder
from marram.foundation.coding.raw cimport order, view

cdef Py_ssize_t _WINDOW_BYTES

cdef class SourceCursor:
    cdef object _source
    cdef bint _reverse, _is_plain
    cdef DataBlock _block
    cdef list _rows
    cdef Py_ssize_t _row, _left
    cdef Py_ssize_t age, size
    cdef int keyspace
    cdef const unsigned char* key
    cdef SourceCursor following

    @cython.locals(low=Py_ssize_t, high=Py_ssize_t)
    cdef bint load(self) except -1
    cdef bint advance(self) except -1
    @cython.locals(block=DataBlock)
    cdef show(self, list rows, now_ms, TombstoneRuns runs)
    @cython.locals(left=Py_ssize_t)
    cdef bint show_rest(self, list rows, now_ms, Py_ssize_t most, TombstoneRuns runs) except -1
    @cython.locals(block=DataBlock, row=Py_ssize_t, start=Py_ssize_t, stop=Py_ssize_t)
    cdef bint copy_to(self, FrozenRowsBuilder copies) except -1
    cdef tuple version(self)
    @cython.locals(block=DataBlock, key=bytes, start=Py_ssize_t, stop=Py_ssize_t)
    cdef _point(self)
    @cython.locals(block=DataBlock)
    cdef bint show_some(self, list rows, Py_ssize_t count) except -1
    @cython.locals(known=Py_ssize_t, ahead=Py_ssize_t, high=Py_ssize_t, at=Py_ssize_t)
    cdef Py_ssize_t lead(self, SourceCursor other, Py_ssize_t most) except -1
    @cython.locals(block=DataBlock, key=bytes, start=Py_ssize_t, stop=Py_ssize_t)
    cdef bint _precedes(self, Py_ssize_t row, SourceCursor other) except -1
    @cython.locals(found=tuple)
    cdef bytes _key_at(self, Py_ssize_t row)

@cython.locals(row=tuple)
cdef bint _are_plain(list rows) except -1

cdef class Chain:
    cdef bint _reverse, _is_taken, _several
    cdef SourceCursor _first

    @cython.locals(first=SourceCursor, second=SourceCursor, ordered=int)
    cdef SourceCursor next(self)
    @cython.locals(row=SourceCursor, following=SourceCursor, count=Py_ssize_t)
    cpdef show(self, list found, now_ms, Py_ssize_t most, TombstoneRuns runs)
    @cython.locals(row=SourceCursor, keyspace=int, copies=FrozenRowsBuilder, rows=list, version=tuple, size=Py_ssize_t)
    cpdef window(self, Py_ssize_t most)
    @cython.locals(first=SourceCursor)
    cdef _pass_first(self)
    @cython.locals(first=SourceCursor)
    cdef _add(self, SourceCursor row)
    @cython.locals(following=SourceCursor)
    cdef _put(self, SourceCursor row, SourceCursor before)
    cdef int _order(self, SourceCursor left, SourceCursor right) except? -2
