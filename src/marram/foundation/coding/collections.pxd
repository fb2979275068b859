# C types of collections.py.
cimport cython
from libc.stdint cimport int64_t

from marram.foundation.coding.fields cimport u64
from marram.foundation.native.bulks cimport Bulks
from marram.foundation.native.elements cimport Names, Ranking, Table, score_bytes, score_of, op
from marram.foundation.native.queue cimport Queue

cdef int _ADD
cdef int _PUSH_HEAD
cdef int _PUSH_TAIL
cdef int _POP_HEAD
cdef int _POP_TAIL
cdef int _REMOVE
cdef int _UNTIL
cdef int _HASH
cdef int _HEAD_BYTES
cdef int _SIZE_BYTES
cdef int _DUE_BYTES


cpdef unsigned long long read_number(bytes item) except? 1


cdef class Hash(Table):
    cdef readonly Ranking deadlines

    @cython.locals(at=Py_ssize_t, field=bytes)
    cpdef take(self, int kind, list items)

    @cython.locals(made=Hash)
    cpdef copy(self, int64_t since)

    cpdef int64_t deadline(self, bytes field) except? -1
    @cython.locals(timed=Ranking, at=Py_ssize_t, found=list)
    cpdef int64_t first_due(self, int64_t after_ms=*) except? -1
    cpdef list due(self, int64_t now_ms, Py_ssize_t limit)
    cpdef Hash stored(self)

    @cython.locals(count=Py_ssize_t, size=Py_ssize_t, timed=Ranking)
    cdef Py_ssize_t _size(self) except -1
    @cython.locals(timed=Ranking)
    cdef _limit(self, bytes field, int64_t at_ms)


cdef class Remaining(Hash):
    cdef Hash _whole
    cdef int64_t _now_ms
    cdef list _fields

    cpdef Hash stored(self)
    cpdef Py_ssize_t count(self) except -1
    cpdef Py_ssize_t weight(self) except -1
    cpdef bint has(self, bytes name) except -1
    cpdef get(self, bytes name)
    cpdef list get_many(self, names)
    cpdef list names(self, Py_ssize_t start=*, Py_ssize_t stop=*)
    cpdef list values(self)
    cpdef list halves(self)
    cpdef Bulks bulks(self, int halves, int kind)
    cpdef int64_t deadline(self, bytes field) except? -1


cpdef Hash remaining(Hash value, int64_t now_ms)

@cython.locals(found=Hash)
cpdef int64_t first_due_of(value, int type_) except? -1


cdef class Set(Names):
    @cython.locals(member=bytes)
    cpdef take(self, int kind, list items)


cdef class SortedSet(Ranking):
    @cython.locals(at=Py_ssize_t, member=bytes)
    cpdef take(self, int kind, list items)


cdef class List(Queue):
    @cython.locals(item=bytes, index="unsigned long long", count=Py_ssize_t)
    cpdef take(self, int kind, list items)
