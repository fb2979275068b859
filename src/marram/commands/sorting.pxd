cimport cython

from marram.commands.scores cimport score_of
from marram.commands.spec cimport integer
from marram.storage.store.keyspace_reader cimport KeyspaceReader


@cython.final
cdef class _Options:
    cdef bytes by, target
    cdef list gets
    cdef object offset, limit
    cdef bint is_descending, is_alphabetic, keeps_order


cdef list _elements(KeyspaceReader reader, key, _Options options)
cdef list _looked_up(KeyspaceReader reader, bytes pattern, list elements)
cdef _value_at(KeyspaceReader reader, bytes key, bytes field)
cdef list _in_order(KeyspaceReader reader, list elements, _Options options)
cdef double _number_of(bytes weight) except? -1
@cython.locals(options=_Options, elements=list, found=list)
cpdef sort(KeyspaceReader reader, args)
