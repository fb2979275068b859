cimport cython

from marram.foundation.coding.batch cimport edit_of
from marram.foundation.coding.collections cimport Hash
from marram.commands.elements cimport adding, by_presence, taking
from marram.commands.spec cimport integer
from marram.foundation.native.digits cimport decimal
from marram.foundation.native.elements cimport op
from marram.storage.store.keyspace_reader cimport KeyspaceReader

cdef Hash _EMPTY

cdef Hash _hash_at(KeyspaceReader reader, bytes key)
cdef _check_pairs(args)

@cython.locals(hash_=Hash)
cpdef hset(KeyspaceReader reader, list args)
cpdef hget(KeyspaceReader reader, args)
cpdef hmget(KeyspaceReader reader, args)
cpdef hgetall(KeyspaceReader reader, args)
cpdef hlen(KeyspaceReader reader, args)
cpdef hexists(KeyspaceReader reader, args)
@cython.locals(hash_=Hash)
cpdef hdel(KeyspaceReader reader, args)
@cython.locals(hash_=Hash)
cpdef hincrby(KeyspaceReader reader, args)
@cython.locals(at_ms="long long")
cdef _replacing(reply, KeyspaceReader reader, args, Hash hash_, bytes value)

# Typed as object here, because its methods are passed as arguments, which C methods cannot be.
@cython.locals(hash_=object)
cpdef hrandfield(KeyspaceReader reader, args)
@cython.locals(hash_=object, stored=object)
cpdef hscan(KeyspaceReader reader, args)
