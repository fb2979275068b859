from libc.stdint cimport int64_t, uint32_t

from marram.foundation.native.bulks cimport Bulks
from marram.foundation.native.pieces cimport Seen


cpdef bytes op(int kind, items, Py_ssize_t first=*)
cpdef list read_ops(bytes ops)
cpdef bytes score_bytes(double score)
cpdef double score_of(bytes item) except? -1


cdef class Collection:
    cdef public int64_t since

    cpdef Py_ssize_t count(self) except -1
    cpdef apply(self, bytes ops)
    cpdef take(self, int kind, list items)
    cpdef copy(self, int64_t since)


cdef class Table(Collection):
    cdef void* _data
    cdef uint32_t _used
    cdef uint32_t _count
    cdef int64_t _weight

    cpdef Py_ssize_t weight(self) except -1
    cpdef bint has(self, bytes name) except -1
    cpdef get(self, bytes name)
    cpdef list get_many(self, names)
    cpdef bint put(self, bytes name, bytes value) except -1
    cpdef bint remove(self, bytes name) except -1
    cpdef list names(self, Py_ssize_t start=*, Py_ssize_t stop=*)
    cpdef list values(self)
    cpdef list halves(self)
    cpdef Bulks bulks(self, int halves, int kind)

    cdef void _leave(self, unsigned char* at, Seen* it) noexcept
    cdef void _clear(self) noexcept
    cdef list _listed(self, Py_ssize_t start, Py_ssize_t stop, int which)
    cdef unsigned char* _find(self, bytes name, Seen* it) noexcept
    cdef int _splice(
        self, size_t at, size_t old, bytes name, const void* value, size_t size
    ) except -1
    cdef bint _fits(self, uint32_t count, size_t more) noexcept
    cdef int _add(self, bytes name, const void* value, size_t size) except -1
    cdef int _enlarge(self) except -1


cdef class Names(Table):
    pass


cdef class Ranking(Table):
    cdef void* _order

    cpdef score(self, bytes member)
    cpdef bint rate(self, bytes member, double score) except -1
    cpdef Py_ssize_t below(self, double score, bint inclusive=*) except -1
    cpdef rank(self, bytes member)
    cpdef list members(self, Py_ssize_t start, Py_ssize_t stop)
    cpdef list pairs(self, Py_ssize_t start, Py_ssize_t stop)
    cpdef Bulks ranked_bulks(self, Py_ssize_t start, Py_ssize_t stop)

    cdef size_t _offset(self, double score, bytes member, Py_ssize_t* rank=*) noexcept
    cdef Py_ssize_t _before(self, double score, bytes member) except -1
    cdef const unsigned char** _ranked(self, Py_ssize_t start, Py_ssize_t count) except NULL
    cdef list _slice(self, Py_ssize_t start, Py_ssize_t stop, bint with_scores)
