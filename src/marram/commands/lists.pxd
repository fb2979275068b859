cimport cython

from marram.foundation.coding.batch cimport Batch, edit_of
from marram.foundation.coding.collections cimport List
from marram.commands.elements cimport add, adding, span, take, taking
from marram.commands.spec cimport integer
from marram.storage.store.keyspace_reader cimport KeyspaceReader

cdef bytes _FIRST
cdef bytes _LAST

cdef List _list_at(KeyspaceReader reader, bytes key)
cpdef lpush(KeyspaceReader reader, list args)
cpdef rpush(KeyspaceReader reader, list args)
cdef _push(KeyspaceReader reader, list args, int kind, bint only_if_there)
cdef bytes _end(List list_, bint at_head)
@cython.locals(
    total=Py_ssize_t, size=Py_ssize_t, start=Py_ssize_t, step=Py_ssize_t, at=Py_ssize_t, other=bytes
)
cdef list _places(List list_, bytes element, long long count, long long within, bint backwards)
@cython.locals(total=Py_ssize_t)
cdef list _outermost(List list_, Py_ssize_t count, bint at_head)
cdef Batch _popping(object reply, KeyspaceReader reader, bytes key, List list_, Py_ssize_t count, bint at_head)
cpdef lpop(KeyspaceReader reader, list args)
cpdef rpop(KeyspaceReader reader, list args)
@cython.locals(list_=List, count=Py_ssize_t)
cdef _pop(KeyspaceReader reader, list args, bint at_head)
@cython.locals(list_=List, total=Py_ssize_t, index="long long")
cpdef lindex(KeyspaceReader reader, list args)
@cython.locals(list_=List)
cpdef lrange(KeyspaceReader reader, list args)
