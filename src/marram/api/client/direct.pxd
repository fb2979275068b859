cimport cython

from marram.api.client.conditional cimport batch_call, call_of, commit_if_call
from marram.api.client.connection cimport Connection, request_of
from marram.api.client.near_cache cimport NearCache
from marram.api.client.owner_calls cimport OwnerCalls
from marram.api.client.pool cimport Pool
from marram.foundation.arguments cimport check_key, check_value
from marram.foundation.native.digits cimport decimal
from marram.foundation.protocol.resp_client cimport encode_command

cdef class DirectCalls(OwnerCalls):
    cdef object _remote
    cdef Pool _pool
    cdef tuple _last_wait

    @cython.locals(near=NearCache)
    cpdef get(self, bytes key)
    @cython.locals(near=NearCache, count="unsigned long long")
    cpdef put(self, key, value)
    @cython.locals(connection=Connection, lock=OwnerLock, command=list)
    cpdef tuple lock(self, timeout, list keys)
    cdef _wait_of(self, timeout)
    cdef _run(self, call)

@cython.final
cdef class OwnerLock:
    cdef Pool _pool
    cdef Connection _connection
    cdef bytes snapshot_id

    @cython.locals(connection=Connection)
    cdef list _release(self, bytes before)

cpdef _only_reply(list replies)
