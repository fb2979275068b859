cimport cython

from marram.foundation.coding.batch cimport edit_of
from marram.foundation.coding.collections cimport Hash
from marram.commands.elements cimport adding, by_presence, taking
from marram.commands.spec cimport integer
from marram.foundation.native.digits cimport decimal
from marram.foundation.native.elements cimport step
from marram.storage.store.read.view cimport View

cdef Hash _EMPTY

cdef Hash _hash_at(View view, bytes key)
cdef _check_pairs(args)

@cython.locals(hash_=Hash)
cpdef hset(View view, list args)
cpdef hget(View view, args)
cpdef hmget(View view, args)
cpdef hgetall(View view, args)
cpdef hlen(View view, args)
cpdef hexists(View view, args)
@cython.locals(hash_=Hash)
cpdef hdel(View view, args)
@cython.locals(hash_=Hash)
cpdef hincrby(View view, args)
@cython.locals(at_ms="long long")
cdef _replacing(reply, View view, args, Hash hash_, bytes value)

# Typed as object here, because its methods are passed as arguments, which C methods cannot be.
@cython.locals(hash_=object)
cpdef hrandfield(View view, args)
@cython.locals(hash_=object, stored=object)
cpdef hscan(View view, args)
