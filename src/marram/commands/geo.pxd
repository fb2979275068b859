cimport cython

from marram.commands.geohash cimport Shape, distance_m, number_of, point_of, text_of
from marram.commands.scores cimport score_of
from marram.commands.spec cimport integer
from marram.foundation.coding.collections cimport SortedSet
from marram.foundation.native.digits cimport decimal
from marram.storage.store.keyspace_reader cimport KeyspaceReader

cdef Py_ssize_t _SLICE

@cython.locals(at=Py_ssize_t, index=Py_ssize_t, longitude=double, latitude=double)
cpdef geoadd(KeyspaceReader reader, args)
@cython.locals(zset=SortedSet)
cdef list _points(KeyspaceReader reader, args)
@cython.locals(longitude=double, latitude=double)
cdef (double, double) _point(bytes first, bytes second) except *
cdef double _unit_m(bytes word) except -1
cdef bytes _distance(double distance)
cdef list _degrees(tuple point)


@cython.final
cdef class _Search:
    cdef SortedSet zset
    cdef Shape shape
    cdef bytes center_by, size_by, order, target
    cdef long long count
    cdef bint takes_any, by_distance
    cdef set shows

    cdef set_center(self, bytes option, words)
    @cython.locals(shape=Shape)
    cdef set_size(self, bytes option, words)
    cdef set_option(self, bytes option, words)
    cdef list run(self)
    @cython.locals(
        zset=SortedSet, low=double, high=double, at=Py_ssize_t, end=Py_ssize_t, size=Py_ssize_t,
        distance=double,
    )
    cdef list _within(self)
    cdef list reply(self, list found)
    @cython.locals(distance=double)
    cdef list _detailed(self, tuple found)


@cython.locals(at=Py_ssize_t, option=bytes)
cdef _read(_Search search, args, dict options, str stores)
cdef _answer(KeyspaceReader reader, _Search search)
@cython.locals(search=_Search, at=Py_ssize_t)
cpdef _georadius(dict options, bint by_member, KeyspaceReader reader, args)
@cython.locals(search=_Search, at=Py_ssize_t)
cpdef _geosearch(bint stores, KeyspaceReader reader, args)
