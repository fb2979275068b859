cimport cython

from marram.foundation.coding.batch cimport Batch, edit_of
from marram.foundation.coding.collections cimport List
from marram.commands.elements cimport add, adding, span, take, taking
from marram.commands.spec cimport integer
from marram.storage.store.read.view cimport View

cdef bytes _FIRST
cdef bytes _LAST

cdef List _list_at(View view, bytes key)
cpdef lpush(View view, list args)
cpdef rpush(View view, list args)
cdef _push(View view, list args, int kind, bint only_if_there)
cdef bytes _end(List list_, bint at_head)
@cython.locals(total=Py_ssize_t)
cdef list _outermost(List list_, Py_ssize_t count, bint at_head)
cdef Batch _popping(object reply, View view, bytes key, List list_, Py_ssize_t count, bint at_head)
cpdef lpop(View view, list args)
cpdef rpop(View view, list args)
@cython.locals(list_=List, count=Py_ssize_t)
cdef _pop(View view, list args, bint at_head)
@cython.locals(list_=List, total=Py_ssize_t, index="long long")
cpdef lindex(View view, list args)
@cython.locals(list_=List)
cpdef lrange(View view, list args)
