# C types of streams.py.
cimport cython
from libc.stdint cimport int64_t

from marram.foundation.native.elements cimport op
from marram.foundation.native.entries cimport Entries


cdef int _ADD, _GROUP, _PENDING, _ACK
cdef Py_ssize_t _GROUP_BYTES, _CONSUMER_BYTES, _PENDING_BYTES, _PART_IDS


cdef class Delivery:
    cdef readonly bytes consumer
    cdef readonly object time_ms
    cdef readonly object count


cdef class Ids:
    cdef readonly Py_ssize_t count
    cdef list _parts
    cdef list _lasts

    @cython.locals(at=Py_ssize_t, part=list)
    cpdef add(self, bytes id_)
    @cython.locals(at=Py_ssize_t, part=list)
    cpdef remove(self, bytes id_)
    cpdef copy_from(self, Ids other)


cdef class Consumer(Ids):
    cdef readonly object seen_ms


cdef class Group:
    cdef readonly bytes last
    cdef readonly object read
    cdef readonly dict consumers
    cdef readonly dict pending
    cdef readonly Ids ids
    cdef public bint is_shared

    @cython.locals(before=Delivery)
    cdef Delivery give(self, bytes id_, Delivery delivery)
    @cython.locals(it=Delivery)
    cdef Delivery take(self, bytes id_)
    cdef drop(self, bytes consumer)
    @cython.locals(made=Group, consumer=Consumer)
    cdef Group copy(self)
    cdef Ids _ids_of(self, Delivery delivery)


@cython.locals(it=Delivery)
cdef bytes _pending_ops(bytes name, Group group, list ids)
@cython.locals(at=Py_ssize_t, size=Py_ssize_t)
cdef _check_sizes(list items, tuple sizes)
cdef Py_ssize_t _consumer_bytes(bytes group, bytes name, Consumer consumer) except -1


cdef class Stream(Entries):
    cdef readonly bytes last
    cdef readonly bytes most_deleted
    cdef readonly object added
    cdef readonly dict groups
    cdef Py_ssize_t _size

    cpdef bytes end(self, bint reverse=*)

    @cython.locals(id_=bytes)
    cpdef take(self, int kind, list items)

    @cython.locals(name=bytes, group=Group, delivery=Delivery, consumer=Consumer, at=Py_ssize_t)
    cdef _take_group(self, int kind, list items)
    cdef _forget(self, bytes group, Delivery delivery)

    @cython.locals(made=Stream)
    cpdef copy(self, int64_t since)
