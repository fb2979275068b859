cimport cython

from marram.foundation.coding.batch cimport delete_of, put_of, puts_of
from marram.commands.spec cimport Unit, deadline
from marram.storage.store.keyspace_reader cimport KeyspaceReader

cdef dict _UNITS
cdef dict _SPELLED
cdef frozenset _COMPARING
cdef frozenset _SET_CONDITIONS

cpdef get(KeyspaceReader reader, list args)
cpdef mget(KeyspaceReader reader, args)
cpdef set_(KeyspaceReader reader, list args)


cdef class _SetOptions:
    cdef bytes condition
    cdef bytes operand
    cdef bytes expiry
    cdef bytes time
    cdef bint get
    cdef Unit unit


@cython.locals(
    options=_SetOptions, at=Py_ssize_t, count=Py_ssize_t, option=bytes, argument=bytes, unit=Unit
)
cdef _SetOptions _set_options(args)

@cython.locals(options=_SetOptions, unit=Unit, at_ms="long long")
cdef _set_with_options(KeyspaceReader reader, args)

cdef bint _allows(_SetOptions options, previous) except -1
