cimport cython

from marram.foundation.coding.streams cimport Stream
from marram.commands.elements cimport adding
from marram.commands.spec cimport integer
from marram.commands.stream_ids cimport id_of, new_id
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

cpdef Stream stream_at(KeyspaceReader reader, bytes key)
cdef _read_or_wait(KeyspaceReader reader, _Read wanted, attempt)
cpdef long long wall_ms(KeyspaceReader reader) except? -1

@cython.locals(at=Py_ssize_t, stream=Stream, wanted=bytes, last=bytes, made=bytes)
cpdef xadd(KeyspaceReader reader, list args)

@cython.locals(wanted=_Read, at=Py_ssize_t, left=Py_ssize_t, half=Py_ssize_t)
cdef _Read _read_options(list args, bint of_group)

@cython.locals(wanted=_Read, at=Py_ssize_t, stream=Stream, text=bytes)
cpdef xread(KeyspaceReader reader, list args)
