# The types of window.py.

from marram.storage.engines.sstable.frozen cimport FrozenRows

cdef class RowWindow:
    cdef readonly Py_ssize_t keyspace
    cdef readonly list keys, values
    cdef readonly object deadlines, types, sequences
    cdef list _rows

cdef class CopiedWindow:
    cdef readonly Py_ssize_t keyspace
    cdef FrozenRows _rows
