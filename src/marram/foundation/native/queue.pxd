from libc.stdint cimport int64_t, uint32_t

from marram.foundation.native.bulks cimport Bulks
from marram.foundation.native.elements cimport Collection


cdef struct Piece:  # elements one after the other, in [start, stop) of its memory
    unsigned char* memory
    uint32_t room
    uint32_t start
    uint32_t stop
    uint32_t count


cdef class Queue(Collection):
    cdef Piece* _pieces
    cdef size_t _first  # pieces are in [_first, _end) of the room for them
    cdef size_t _end
    cdef size_t _room
    cdef Py_ssize_t _count
    cdef int64_t _weight

    cpdef Py_ssize_t weight(self) except -1
    cpdef bytes get(self, Py_ssize_t index)
    cpdef list slice(self, Py_ssize_t start, Py_ssize_t stop)
    cpdef Bulks bulks(self, Py_ssize_t start, Py_ssize_t stop)
    cpdef push(self, bytes item, bint at_head)
    cpdef pop(self, Py_ssize_t count, bint at_head)
    cpdef insert(self, Py_ssize_t index, bytes item)
    cpdef drop(self, Py_ssize_t index)

    cdef Piece* _new_piece(self, size_t place) except NULL
    cdef int _spread(self, size_t first) except -1
    cdef unsigned char* _find(self, Py_ssize_t* index, size_t* place) noexcept
    cdef int _cut(self, size_t place, unsigned char* element) except -1
