cimport cython

from marram.foundation.coding.raw cimport close_gap, head, insert_into, free_numbers, open_gap, order, resized

cdef bint _HAS_HEADS

@cython.final
cdef class KeyBlock:
    cdef public list keys
    cdef bytes _common
    cdef unsigned long long* _heads
    cdef Py_ssize_t _room

    @cython.locals(
        keys=list, low=Py_ssize_t, high=Py_ssize_t, middle=Py_ssize_t, beside=int,
        heads="unsigned long long*", mine="unsigned long long", other=bytes
    )
    cpdef Py_ssize_t find(self, bytes key) except -1

    @cython.locals(size=Py_ssize_t)
    cpdef insert(self, Py_ssize_t at, bytes key)

    cpdef extend(self, list keys)

    cpdef remove(self, Py_ssize_t at)

    cpdef replace(self, Py_ssize_t at, bytes key)

    cpdef KeyBlock split(self, Py_ssize_t at)

    @cython.locals(
        keys=list, size=Py_ssize_t, at=Py_ssize_t, heads="unsigned long long*", common=bytes,
        key=bytes
    )
    cdef _index(self)

    @cython.locals(room=Py_ssize_t)
    cdef _make_room(self, Py_ssize_t size)


cdef int _compare(bytes key, bytes common)

@cython.locals(size=Py_ssize_t, at=Py_ssize_t)
cdef bytes _shared(bytes first, bytes last)


@cython.final
cdef class KeyOrder:
    cdef list _blocks
    cdef KeyBlock _lasts
    cdef list _late
    cdef Py_ssize_t _size
    cdef Py_ssize_t _block_keys

    cpdef add_late(self, list keys)

    @cython.locals(late=list, made=KeyOrder)
    cpdef sort_in(self)

    @cython.locals(part=Py_ssize_t, at=Py_ssize_t, blocks=list, lasts=KeyBlock, block=KeyBlock)
    cpdef append_many(self, list ascending)

    @cython.locals(at=Py_ssize_t, size=Py_ssize_t, half=Py_ssize_t, lasts=KeyBlock, blocks=list, block=KeyBlock)
    cpdef add(self, bytes key)

    @cython.locals(at=Py_ssize_t, block=KeyBlock)
    cdef _add_last(self, bytes key)

    @cython.locals(at=Py_ssize_t, size=Py_ssize_t, index=Py_ssize_t, block=KeyBlock)
    cpdef remove(self, bytes key)

    cpdef list chunk(self, bytes start, bytes stop, Py_ssize_t limit, bint reverse=*)

    @cython.locals(block=KeyBlock, first=Py_ssize_t, last=Py_ssize_t, found=list)
    cpdef list forward(self, bytes start, bytes stop, Py_ssize_t limit)

    @cython.locals(block=KeyBlock, first=Py_ssize_t, last=Py_ssize_t, found=list)
    cpdef list backward(self, bytes start, bytes stop, Py_ssize_t limit)

    @cython.locals(
        blocks=list, at=Py_ssize_t, first=Py_ssize_t, last=Py_ssize_t, spans=list, block=KeyBlock
    )
    cdef list _spans(self, bytes start, bytes stop, Py_ssize_t limit)

    @cython.locals(
        blocks=list, at=Py_ssize_t, begin=Py_ssize_t, end=Py_ssize_t, spans=list, block=KeyBlock
    )
    cdef list _spans_back(self, bytes start, bytes stop, Py_ssize_t limit)

    @cython.locals(size=Py_ssize_t, block=KeyBlock)
    cpdef bytes at(self, Py_ssize_t index)
