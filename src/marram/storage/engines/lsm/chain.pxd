# The types of chain.py.

cimport cython

from marram.storage.engines.lsm.window cimport CopiedWindow, Window
from marram.storage.engines.sstable.block cimport DataBlock
from marram.storage.engines.sstable.frozen cimport Copies
from marram.foundation.coding.raw cimport order, view

cdef Py_ssize_t _WINDOW_BYTES

cdef class Row:
    cdef object _source
    cdef bint _reverse
    cdef DataBlock _block
    cdef list _keys, _entries, _rows
    cdef Py_ssize_t _row, _left
    cdef Py_ssize_t age, size
    cdef int keyspace
    cdef const unsigned char* key
    cdef Row following

    @cython.locals(low=Py_ssize_t, high=Py_ssize_t)
    cdef bint load(self) except -1
    cdef bint advance(self) except -1
    @cython.locals(block=DataBlock, keys=list, entries=list)
    cdef show(self, list rows, now_ms)
    @cython.locals(left=Py_ssize_t)
    cdef bint show_rest(self, list rows, now_ms, Py_ssize_t most) except -1
    cdef bint is_plain(self) except -1
    @cython.locals(block=DataBlock, row=Py_ssize_t, start=Py_ssize_t, stop=Py_ssize_t)
    cdef bint copy_to(self, Copies copies) except -1
    cdef tuple version(self)
    cdef tuple _version(self)
    @cython.locals(block=DataBlock, key=bytes, start=Py_ssize_t, stop=Py_ssize_t)
    cdef _point(self)
    @cython.locals(block=DataBlock)
    cdef bint show_some(self, list rows, Py_ssize_t count) except -1
    @cython.locals(known=Py_ssize_t, ahead=Py_ssize_t, high=Py_ssize_t, at=Py_ssize_t)
    cdef Py_ssize_t lead(self, Row other, Py_ssize_t most) except -1
    @cython.locals(block=DataBlock, start=Py_ssize_t, stop=Py_ssize_t)
    cdef bint _precedes(self, Py_ssize_t row, Row other) except -1

cdef class Chain:
    cdef bint _reverse, _is_taken, _several
    cdef Row _first

    @cython.locals(first=Row, second=Row, ordered=int)
    cdef Row next(self)
    @cython.locals(found=list, row=Row, following=Row, count=Py_ssize_t)
    cpdef list show(self, now_ms, Py_ssize_t most)
    @cython.locals(row=Row, keyspace=int, copies=Copies, rows=list, version=tuple, size=Py_ssize_t)
    cpdef window(self, Py_ssize_t most)
    @cython.locals(first=Row)
    cdef _pass_first(self)
    @cython.locals(first=Row)
    cdef _add(self, Row row)
    @cython.locals(following=Row)
    cdef _put(self, Row row, Row before)
    cdef int _order(self, Row left, Row right) except? -2
