cimport cython

from marram.foundation.coding.batch cimport Batch
from marram.foundation.coding.collections cimport SortedSet
from marram.commands.elements cimport adding, by_presence, span, taking
from marram.commands.scores cimport Range, by_score, ends_of, limited, pairs_in, score_of
from marram.commands.spec cimport integer
from marram.foundation.native.elements cimport score_bytes
from marram.storage.store.keyspace_reader cimport KeyspaceReader

cdef SortedSet _EMPTY
cdef int _NX, _XX, _GT, _LT, _CH, _INCR

cdef SortedSet _zset_at(KeyspaceReader reader, bytes key)
@cython.locals(at=Py_ssize_t, options=int, rest=list)
cpdef zadd(KeyspaceReader reader, list args)
cdef _after(before, score, int options)
cdef _add_one(KeyspaceReader reader, bytes key, double score, bytes member)


cdef class _RangeOptions:
    cdef bytes by
    cdef bint reverse
    cdef object offset
    cdef object limit
    cdef bint with_scores


cdef _RangeOptions _range_options(args, _RangeOptions found, tuple allowed)
@cython.locals(zset=SortedSet, total=Py_ssize_t, found=Range, reverse=bint)
cdef tuple _ranks(KeyspaceReader reader, bytes key, bytes first, bytes last, _RangeOptions options)
cdef list _selected(KeyspaceReader reader, bytes key, bytes first, bytes last, _RangeOptions options)
cpdef zcard(KeyspaceReader reader, args)
cpdef zscore(KeyspaceReader reader, args)
cpdef zrank(KeyspaceReader reader, args)
@cython.locals(zset=SortedSet)
cpdef zrange(KeyspaceReader reader, args)
cdef Batch _removing(object reply, KeyspaceReader reader, bytes key, list members, Py_ssize_t total)
cpdef zpopmin(KeyspaceReader reader, list args)
cpdef zpopmax(KeyspaceReader reader, list args)
@cython.locals(zset=SortedSet, place=Py_ssize_t)
cdef _pop(KeyspaceReader reader, list args, bint most)
@cython.locals(zset=SortedSet)
cpdef zincrby(KeyspaceReader reader, args)

# Typed as object here, because its methods are passed as arguments, which C methods cannot be.
@cython.locals(zset=object)
cpdef zrandmember(KeyspaceReader reader, args)
@cython.locals(zset=object)
cpdef zscan(KeyspaceReader reader, args)
