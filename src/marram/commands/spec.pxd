cimport cython

from marram.storage.store.keyspace_reader cimport KeyspaceReader

cdef bint _COMPILED
cdef Py_ssize_t _DIGITS_SHORT
cdef long long _NO_INTEGER
cdef long long _MAX_MS

@cython.locals(size=Py_ssize_t, at=Py_ssize_t, number="long long", is_negative=bint)
cpdef long long short_integer(bytes text) except? -1

@cython.locals(short="long long")
cpdef long long integer(bytes text, str error=*) except? -1


cdef class Unit:
    cdef readonly long long ms
    cdef readonly bint relative


@cython.locals(count="long long", since_ms="long long", at_ms="long long")
cpdef long long deadline(text, Unit unit, KeyspaceReader reader, str command) except? -1
