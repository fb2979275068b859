# C types of batch.py. Sizes are below 2**32, so sums of a few of them fit a long long.
cimport cython
from marram.foundation.coding.entry cimport entry_of, stored
from marram.foundation.coding.fields cimport chars
from marram.foundation.coding.raw cimport (
    blank, first_of, headed, free_numbers, put_bytes, put_u32, put_u64, resized, u32s, u64s, zeros,
)

cdef bint _COMPILED
cdef unsigned int _BATCH_SIZE
cdef unsigned int _CHANGE_SIZE
cdef unsigned int _NUMBER_SIZE
cdef unsigned int _SINGLE_SIZE
cdef unsigned int _FLAG_NUMBER
cdef unsigned int _FLAG_UNBOUNDED
cdef unsigned int _PUT
cdef unsigned int _DELETE
cdef unsigned int _DELETE_RANGE
cdef unsigned int _SWAP
cdef unsigned int _EDIT, _TYPES
cdef unsigned int _STRING
cdef unsigned int _KEYSPACES
cdef unsigned int _BUT_KEYSPACE
cdef unsigned int _BUT_NUMBER
cdef unsigned long long _HAS_DEADLINE, _NUMBER_LIMIT
cdef long long _LONGEST, _LONG_BYTES, _CHANGE_BYTES
cdef unsigned char _HEAD[28]


cdef class Batch:
    cdef public object reply
    cdef public list changes
    cdef public Py_ssize_t keyspace
    cdef public bytes key
    cdef public bytes value
    cdef public bytes data
    cdef public int type
    cdef public bint takes_away
    cdef public long long deadline_ms


cdef class Single(Batch):
    pass


cdef class Put(Single):
    pass


cdef class Delete(Single):
    pass


cdef class Edit(Single):
    pass


cdef class Puts(Batch):
    cdef public list keys
    cdef public list values


@cython.final
cdef class FramedPuts(Batch):
    cdef readonly Py_ssize_t count
    cdef unsigned long long* places
    cdef Py_ssize_t _room
    cdef unsigned int _header

    @cython.locals(
        where=chars, count=Py_ssize_t, stop=Py_ssize_t, at=Py_ssize_t, header=cython.uint,
        keyspace=cython.uint, kind=cython.uint, key_size=Py_ssize_t, value_size=Py_ssize_t,
    )
    cdef bint take(self, Py_ssize_t start, Py_ssize_t end) except -1

    @cython.locals(
        where=chars, row=Py_ssize_t, at=Py_ssize_t, value_at=Py_ssize_t,
        key_size=Py_ssize_t, value_size=Py_ssize_t, deadline_ms=cython.ulonglong, value=bytes,
    )
    cpdef Puts columns(self, Puts puts, Py_ssize_t start, Py_ssize_t stop)


@cython.locals(made=Put)
cpdef Put put_of(
    object reply, Py_ssize_t keyspace, bytes key, bytes value, long long deadline_ms=*
)

@cython.locals(made=Delete)
cpdef Delete delete_of(object reply, Py_ssize_t keyspace, bytes key)

@cython.locals(made=Edit)
cpdef Edit edit_of(
    object reply, Py_ssize_t keyspace, bytes key, int type_, bytes ops, bint takes_away
)

@cython.locals(made=Puts)
cpdef Puts puts_of(object reply, Py_ssize_t keyspace, list keys, list values)


cpdef tuple delete(keyspace, key)
cpdef tuple expire(keyspace, key, deadline_ms)
cpdef stored_by(Put batch)

@cython.locals(single=Put, it=Edit, puts=Puts, rows=FramedPuts)
cpdef list changes_of(Batch batch)


@cython.locals(change=tuple, it=Edit)
cpdef bint adds_data(Batch batch) except -1


@cython.locals(found=list, batch=Batch, last=Batch, rows=FramedPuts, puts=Puts)
cpdef list by_column(list batches)

@cython.locals(gatherer=Gatherer, at=Py_ssize_t, size=Py_ssize_t, end=Py_ssize_t)
cpdef list gathered(bytes buffer, Py_ssize_t count)


@cython.final
cdef class Gatherer:
    cdef readonly list batches
    cdef readonly Py_ssize_t size_bytes
    cdef FramedPuts _rows

    @cython.locals(
        is_new=cython.bint, last=Batch, rows=FramedPuts, puts=Puts, change=tuple, keyspace=Py_ssize_t,
    )
    cpdef take(self, bytes buffer, Py_ssize_t start, Py_ssize_t end)


cpdef bytes encoded(Batch batch)

@cython.locals(size=cython.longlong)
cpdef bytes encode(changes)

@cython.locals(
    size=cython.longlong, kind=cython.long, keyspace=cython.long, type_=cython.long, key=bytes,
    value=bytes, number=cython.ulonglong,
)
cdef long long _encoded_size(changes) except -1

@cython.locals(size=Py_ssize_t, at=Py_ssize_t, count=cython.uint, batch=bytes, made=bytes)
cpdef bytes join(list batches)

@cython.locals(
    made=bytes, at=Py_ssize_t, kind=cython.uint, keyspace=cython.uint, type_=cython.uint,
    flags=cython.uint, key=bytes, value=bytes, body=bytes, number=cython.ulonglong,
)
cdef bytes _written(changes, Py_ssize_t size)

@cython.locals(
    flags=cython.uint, head_size=Py_ssize_t, key_size=Py_ssize_t, value_size=Py_ssize_t,
    size=cython.longlong,
)
cdef bytes _encode_one(
    unsigned int kind, long keyspace, int type_, bytes key, bytes value, unsigned long long number
)

@cython.locals(
    size=cython.longlong, made=bytes, at=Py_ssize_t, index=Py_ssize_t, key=bytes, value=bytes,
)
cdef bytes _encode_puts(Puts puts)

@cython.locals(size=cython.longlong, end=cython.longlong)
cpdef Py_ssize_t batch_end(bytes buffer, Py_ssize_t start, Py_ssize_t limit) except -1

@cython.locals(
    count=cython.longlong, at=cython.longlong, stop=cython.longlong, where=chars,
    kind=cython.uint, keyspace=cython.uint, type_=cython.uint, flags=cython.uint,
    key_size=cython.longlong, value_size=cython.longlong, number=cython.ulonglong, key=bytes,
    changes=list, _=cython.longlong,
)
cpdef list decode(bytes buffer, Py_ssize_t start, Py_ssize_t end)

cdef bint _check(
    unsigned int kind, unsigned int keyspace, unsigned int type_, unsigned long long number,
    unsigned int flags
) except -1
