cimport cython

from marram.foundation.coding.collections cimport Set
from marram.commands.elements cimport add, adding, by_presence, take, taking
from marram.commands.spec cimport integer
from marram.storage.store.keyspace_reader cimport KeyspaceReader

cdef Set _EMPTY

cdef Set _set_at(KeyspaceReader reader, bytes key)

@cython.locals(set_=Set)
cpdef sadd(KeyspaceReader reader, args)
@cython.locals(set_=Set)
cpdef srem(KeyspaceReader reader, args)
cpdef scard(KeyspaceReader reader, args)
cpdef sismember(KeyspaceReader reader, args)
cpdef smembers(KeyspaceReader reader, args)

@cython.locals(place=Py_ssize_t)
cdef bytes _any_one(KeyspaceReader reader, Set set_)

# Typed as object here, because its methods are passed as arguments, which C methods cannot be.
cdef list _some(KeyspaceReader reader, object set_, count)
@cython.locals(set_=Set, total=Py_ssize_t)
cpdef spop(KeyspaceReader reader, args)
@cython.locals(set_=Set)
cpdef srandmember(KeyspaceReader reader, args)
@cython.locals(set_=object)
cpdef sscan(KeyspaceReader reader, args)
