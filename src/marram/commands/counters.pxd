cimport cython

from marram.foundation.coding.batch cimport put_of
from marram.foundation.coding.entry cimport deadline_of, string_of
from marram.commands.spec cimport integer
from marram.foundation.native.digits cimport decimal
from marram.storage.store.keyspace_reader cimport KeyspaceReader

cdef long long _MIN
cdef long long _MAX

cpdef incr(KeyspaceReader reader, list args)
cpdef decr(KeyspaceReader reader, args)
cpdef incrby(KeyspaceReader reader, args)
cpdef decrby(KeyspaceReader reader, args)

@cython.locals(before="long long", count="long long", at_ms="long long")
cdef _add(KeyspaceReader reader, key, long long increment)
