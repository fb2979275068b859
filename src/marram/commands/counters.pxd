cimport cython

from marram.foundation.coding.batch cimport put_of
from marram.foundation.coding.entry cimport deadline_of, string_of
from marram.commands.spec cimport integer
from marram.foundation.native.digits cimport decimal
from marram.storage.store.read.view cimport View

cdef long long _MIN
cdef long long _MAX

cpdef incr(View view, list args)
cpdef decr(View view, args)
cpdef incrby(View view, args)
cpdef decrby(View view, args)

@cython.locals(before="long long", count="long long", at_ms="long long")
cdef _add(View view, key, long long increment)
