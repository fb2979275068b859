cimport cython

from marram.api.client.near_cache cimport NearCache
from marram.api.handles.conditional cimport checked_steps, checked_values
from marram.foundation.native.digits cimport decimal

cpdef commit_if_call(expected, writes, add, wait, NearCache near, expiry=*)
@cython.locals(batch=_Batch, command=list)
cpdef batch_call(
    dict expected, dict writes, dict steps, wait, NearCache near, cached, bytes expiry
)
cpdef call_of(commands, read, writes, extra_s, key)

@cython.final
cdef class _Batch:
    cdef dict expected, writes, steps, counts
    cdef NearCache near

    @cython.locals(words=list)
    cdef list command(self, bytes deadline)
    @cython.locals(values=dict, at=Py_ssize_t, keys=dict, committed=bint)
    cpdef read(self, list replies)
    cdef _learn(self, NearCache near, bint committed, dict values)
