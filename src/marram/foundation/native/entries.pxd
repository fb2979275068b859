from libc.stdint cimport int64_t, uint64_t

from marram.foundation.native.bulks cimport Bulks
from marram.foundation.native.elements cimport Collection
from marram.foundation.native.entry cimport Entry, Id, Piece, Text


cdef class Entries(Collection):
    cdef Piece* _pieces
    cdef size_t _first  # pieces are in [_first, _end) of the room for them
    cdef size_t _end
    cdef size_t _room
    cdef Py_ssize_t _count
    cdef int64_t _weight

    cpdef int64_t weight(self) except -1
    cpdef bytes ops(self, int kind, size_t start, size_t stop)
    cpdef list get(self, bytes id_)
    cpdef Py_ssize_t below(self, bytes id_) except -1
    cpdef list ids(self, bytes start, bytes stop, Py_ssize_t count=*, bint reverse=*)
    cpdef Bulks bulks(self, bytes start, bytes stop, Py_ssize_t count=*, bint reverse=*)
    cpdef add(self, list items)
    cpdef bint remove(self, bytes id_) except -1
    cpdef trim(self, Py_ssize_t count)

    cdef Piece* _new_piece(self, const Id* first, list items) except NULL
    cdef int _drop_piece(self, size_t at) except -1
    cdef unsigned char* _find(self, const Id* id_, Entry* it) noexcept
    cdef size_t _place(self, const Id* id_) noexcept
    cdef Py_ssize_t _range(
        self, bytes start, bytes stop, Py_ssize_t count, bint reverse, list ids, Text* text
    ) except -1
