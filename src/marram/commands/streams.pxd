cimport cython

from marram.foundation.coding.batch cimport Batch, edit_of
from marram.foundation.coding.streams cimport Delivery, Group, Ids, Stream
from marram.commands.spec cimport integer
from marram.commands.stream_ids cimport id_of, new_id, read_after
from marram.foundation.native.bulks cimport Bulks
from marram.foundation.native.digits cimport id_text, next_id
from marram.foundation.native.elements cimport op
from marram.storage.store.keyspace_reader cimport KeyspaceReader


cdef class _Read:
    cdef public list keys
    cdef public list ids
    cdef public long long limit
    cdef public long long block_ms
    cdef public bytes group
    cdef public bytes consumer
    cdef public bint no_ack

    @cython.locals(stream=Stream, entries=Bulks, key=bytes, at=Py_ssize_t)
    cpdef read(self, KeyspaceReader reader, keys)
    @cython.locals(stream=Stream, group=Group, claim=_Claim, key=bytes, text=bytes, at=Py_ssize_t, ids=list)
    cpdef deliver(self, KeyspaceReader reader, keys)


cdef class _Claim:
    cdef object time_ms
    cdef object deliveries
    cdef bint just_id
    cdef list shown
    cdef list deleted
    cdef Stream _stream
    cdef Group _group
    cdef bytes _name
    cdef bytes _consumer
    cdef object _now_ms
    cdef list _ops

    cdef advance(self, bytes last, read)
    cdef deliver(self, list ids)
    @cython.locals(own=Ids)
    cdef repeat(self, bytes last, long long limit)
    @cython.locals(it=Delivery)
    cdef take(self, bytes id_, least_ms)
    cdef list changes(self, KeyspaceReader reader, bytes key, bint is_seen)
    cdef _give(self, bytes id_, Delivery before)


cpdef Batch editing(reply, KeyspaceReader reader, bytes key, bytes ops, bint takes_away=*)
cpdef Stream stream_at(KeyspaceReader reader, bytes key)
cdef _read_or_wait(KeyspaceReader reader, _Read wanted, attempt)
cpdef long long wall_ms(KeyspaceReader reader) except? -1

@cython.locals(at=Py_ssize_t, stream=Stream, wanted=bytes, last=bytes, made=bytes)
cpdef xadd(KeyspaceReader reader, list args)

@cython.locals(wanted=_Read, at=Py_ssize_t, left=Py_ssize_t, half=Py_ssize_t)
cdef _Read _read_options(list args, bint of_group)

@cython.locals(wanted=_Read, at=Py_ssize_t, stream=Stream, text=bytes)
cpdef xread(KeyspaceReader reader, list args)

@cython.locals(wanted=_Read, at=Py_ssize_t, text=bytes)
cpdef xreadgroup(KeyspaceReader reader, list args)

@cython.locals(stream=Stream)
cdef tuple _group(KeyspaceReader reader, bytes key, bytes name, str where=*)

@cython.locals(group=Group)
cpdef xack(KeyspaceReader reader, list args)

@cython.locals(group=Group, it=Delivery)
cpdef xpending(KeyspaceReader reader, list args)
cdef _summary(Group group)
cdef _idle_ms(Delivery delivery, now_ms)

# The times are objects, because now_ms - IDLE may not fit in 64 bits.
@cython.locals(group=Group, claim=_Claim, now_ms=object, at_ms=object)
cpdef xclaim(KeyspaceReader reader, list args)

@cython.locals(group=Group, claim=_Claim)
cpdef xautoclaim(KeyspaceReader reader, list args)
