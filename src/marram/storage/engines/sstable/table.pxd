# The types of table.py.

cimport cython

from marram.foundation.coding.checksum cimport number_seed
from marram.storage.engines.sstable.block cimport DataBlock, Index, CacheEntry, stored_key
from marram.storage.engines.sstable.filter cimport Filter
from marram.storage.engines.sstable.format cimport unseal_block

cpdef table_of(block)

cdef class BlockStore:
    cpdef DataBlock get(self, block_id)
    cpdef put(self, block_id, DataBlock block)
    cpdef bint has_room(self, size_bytes) except -1
    cpdef bint admits_scan(self) except -1

cdef class _Source:
    cdef object _file, _tail
    cdef readonly object file_id
    cdef readonly Py_ssize_t size

    @cython.locals(at=Py_ssize_t)
    cpdef read(self, Py_ssize_t offset, Py_ssize_t size)

cdef class Table(CacheEntry):
    cdef object _file, _first_id
    cdef _Source _source
    cdef unsigned int _file_seed
    cdef bint _closed
    cdef BlockStore _cache
    cdef Index _index
    cdef Filter _filter
    cdef list _lines
    cdef Py_ssize_t _line_count
    cdef readonly object number, properties, row_count, size_bytes
    cdef readonly tuple ranges
    cdef readonly bytes smallest, largest

    cpdef bint may_contain(self, probe) except -1
    @cython.locals(index=Index, block=DataBlock, number=Py_ssize_t, row=Py_ssize_t)
    cpdef find(self, bytes wanted, probe, at=*)
    @cython.locals(index=Index, number=Py_ssize_t)
    cpdef look(self, bytes wanted, bytes key, probe)
    @cython.locals(index=Index, block=DataBlock, found=list, number=Py_ssize_t,
                   current=Py_ssize_t, at=Py_ssize_t, row=bytes)
    cpdef list look_many(self, wanted, probes)
    @cython.locals(index=Index, number=Py_ssize_t)
    cpdef tuple row_at(self, Py_ssize_t row)
    cdef _check_open(self)
    @cython.locals(index=Index)
    cdef Py_ssize_t _group_stop(self, Py_ssize_t first, Py_ssize_t end, Py_ssize_t read_bytes) except -1
    @cython.locals(index=Index)
    cdef Py_ssize_t _group_start(self, Py_ssize_t first, Py_ssize_t end, Py_ssize_t read_bytes) except -1
    @cython.locals(block=DataBlock)
    cdef DataBlock _cached_block(self, Py_ssize_t number)
    @cython.locals(offset=Py_ssize_t, size=Py_ssize_t)
    cdef DataBlock _read_block(self, Py_ssize_t number)
    cdef DataBlock _decode_block(self, Py_ssize_t number, data, bint is_copied)
    @cython.locals(block=DataBlock, seed="unsigned int")
    cdef DataBlock _checked_block(
        self, Py_ssize_t number, data, Py_ssize_t offset, bint is_copied
    )

cdef class Blocks:
    cdef Table _table
    cdef bytes _start, _stop
    cdef bint _is_admitted, _reverse
    cdef Py_ssize_t _low, _high, _cached_left, _ahead, _read_bytes, _at, _read_low, _read_high
    cdef object _data
    cdef readonly DataBlock block
    cdef readonly Py_ssize_t number, first, end

    @cython.locals(block=DataBlock, start=bytes, stop=bytes)
    cpdef bint load(self) except -1
    @cython.locals(block=DataBlock, table=Table)
    cpdef tuple stretch(self)
    @cython.locals(block=DataBlock, table=Table, index=Index, number=Py_ssize_t, start=Py_ssize_t,
                   stop=Py_ssize_t, uses_cache=bint, is_shared=bint, is_kept=bint)
    cdef DataBlock _next(self)
    cdef DataBlock _find_cached(self, Py_ssize_t number)
    @cython.locals(low=Py_ssize_t, high=Py_ssize_t, at=Py_ssize_t, size=Py_ssize_t)
    cpdef expect(self)
    @cython.locals(table=Table, low=Py_ssize_t, high=Py_ssize_t, size=Py_ssize_t)
    cdef _read(self, bint uses_cache)
    @cython.locals(low=Py_ssize_t, high=Py_ssize_t, beside=Py_ssize_t)
    cdef tuple _likely_blocks(self)
    @cython.locals(index=Index)
    cdef tuple _bytes_of(self, Py_ssize_t low, Py_ssize_t high)

@cython.locals(index=Index)
cdef bytes _last_of(Index index)
