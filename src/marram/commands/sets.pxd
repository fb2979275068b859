cimport cython

from marram.foundation.coding.collections cimport Set
from marram.commands.elements cimport add, adding, by_presence, take, taking
from marram.commands.spec cimport integer
from marram.storage.store.read.view cimport View

cdef Set _EMPTY

cdef Set _set_at(View view, bytes key)

@cython.locals(set_=Set)
cpdef sadd(View view, args)
@cython.locals(set_=Set)
cpdef srem(View view, args)
cpdef scard(View view, args)
cpdef sismember(View view, args)
cpdef smembers(View view, args)

@cython.locals(place=Py_ssize_t)
cdef bytes _any_one(View view, Set set_)

# Typed as object here, because its methods are passed as arguments, which C methods cannot be.
cdef list _some(View view, object set_, count)
@cython.locals(set_=Set, total=Py_ssize_t)
cpdef spop(View view, args)
@cython.locals(set_=Set)
cpdef srandmember(View view, args)
@cython.locals(set_=object)
cpdef sscan(View view, args)
