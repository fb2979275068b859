# The types of tables.py.

cimport cython

from marram.storage.engines.lsm.read.cache cimport BlockCache, RowCache, TableCache
from marram.storage.engines.lsm.ranges.key_ranges cimport KeyRanges
from marram.storage.engines.lsm.versions.version cimport Level, Version
from marram.storage.engines.sstable.block cimport stored_key
from marram.storage.engines.sstable.filter cimport probe_of
from marram.storage.engines.sstable.table cimport Blocks, Table

cdef class Tables:
    cdef object _env, _directory, _lock, _metas, _obsolete, _open_blobs, _removing, _versions, _written
    cdef object _files
    cdef public Py_ssize_t passed_tombstones
    cdef public bint was_scanned
    cdef readonly object notes
    cdef BlockCache _blocks
    cdef TableCache _cache
    cdef RowCache _row_cache

    cpdef Table get(self, meta)
    @cython.locals(wanted=bytes, rows=RowCache)
    cpdef newest(self, Version version, Py_ssize_t keyspace, bytes key)
    cpdef find(self, Version version, Py_ssize_t keyspace, bytes key, bint with_value=*)
    @cython.locals(level=Level, table=Table, open_tables=dict)
    cdef _find(self, Version version, bytes wanted, Py_ssize_t keyspace, bytes key)
    cdef _with_value(self, Version version, entry)
    cdef RowCache _new_rows(self, Version version)
    @cython.locals(found=list, run=tuple, rows=Py_ssize_t, whole=Py_ssize_t, share=Py_ssize_t,
                   rows_of_run=RunRows)
    cpdef list parts(
        self, Version version, bytes start, bytes stop, bint reverse, Py_ssize_t first,
        KeyRanges hidden
    )

cdef class RunRows:
    cdef TableCache _cache
    cdef Version _version
    cdef tuple _run
    cdef Py_ssize_t _left, _wanted
    cdef bytes _start, _stop
    cdef bint _reverse
    cdef Blocks _blocks

    @cython.locals(blocks=Blocks)
    cdef _next(self)
    cpdef expect(self)
    @cython.locals(blocks=Blocks, run=tuple, table=Table)
    cdef Blocks _go_on(self)
