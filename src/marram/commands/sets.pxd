cimport cython

from marram.foundation.coding.collections cimport Set
from marram.commands.elements cimport add, adding, known, take, taking
from marram.commands.spec cimport integer
from marram.storage.store.view cimport View

cdef Set _EMPTY

cdef Set _held(View view, bytes key)

@cython.locals(held=Set)
cpdef sadd(View view, args)
@cython.locals(held=Set)
cpdef srem(View view, args)
cpdef scard(View view, args)
cpdef sismember(View view, args)
cpdef smembers(View view, args)

@cython.locals(place=Py_ssize_t)
cdef bytes _any_one(View view, Set held)

# held=object: its methods are passed on, which C functions cannot be.
cdef list _some(View view, object held, count)
@cython.locals(held=Set, total=Py_ssize_t)
cpdef spop(View view, args)
@cython.locals(held=Set)
cpdef srandmember(View view, args)
@cython.locals(held=object)
cpdef sscan(View view, args)
