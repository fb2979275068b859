cimport cython

from marram.commands.spec cimport integer
from marram.commands.values cimport string_entry
from marram.foundation.coding.batch cimport Batch, delete_of, put_of
from marram.foundation.native.bytewise cimport combined, count_ones, inverted, skip
from marram.storage.store.keyspace_reader cimport KeyspaceReader

@cython.locals(offset="long long", bit="long long", at=Py_ssize_t, shift=int, before=int, after=int)
cpdef setbit(KeyspaceReader reader, args)
@cython.locals(offset="long long", value=bytes, at=Py_ssize_t)
cpdef getbit(KeyspaceReader reader, args)
@cython.locals(value=bytes, start="long long", end="long long", stop="long long", in_bits=bint)
cpdef bitcount(KeyspaceReader reader, args)
@cython.locals(
    bit="long long", value=bytes, start="long long", end="long long", stop="long long",
    in_bits=bint, position="long long",
)
cpdef bitpos(KeyspaceReader reader, args)

cdef bint _counts_bits(bytes unit) except -1
cdef (long long, long long) _range(long long start, long long end, long long size) noexcept
@cython.locals(first=Py_ssize_t, last=Py_ssize_t)
cdef long long _ones(bytes value, long long start, long long stop) except -1
@cython.locals(other=int, byte=int)
cdef long long _first(bytes value, int bit, long long start, long long stop) except -2
